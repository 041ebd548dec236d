"""Real Postgres servers without a cluster. Each finds its files through the working directory, as in a node."""

import contextlib
from pathlib import Path
from unittest.mock import AsyncMock

from tenfold.extensions.postgres.engine.relay import Relay
from tenfold.extensions.postgres.engine.server import Server


def enter_node(directory):
    """Return a context in which `directory` is the folder of the current node."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "node.json").touch()
    return contextlib.chdir(directory)


def open_server():
    return Server(Path.cwd().name, "")


async def take_term(server, term):
    """Promote a standby, with itself as the only voter."""
    await server.promote()
    server.configure("")
    await server.commit_term_record(term, "")


async def create_primary():
    """Return a running primary that has been through a failover."""
    server = open_server()
    await server.create_data()
    await server.start(as_primary=True)
    await server.create_defaults()
    await server.stop()
    await server.start()
    await take_term(server, 1)
    return server


@contextlib.asynccontextmanager
async def open_relay(server):
    relay = Relay()
    relay.wait_until_ready = AsyncMock(return_value=True)
    relay.may_connect = AsyncMock(return_value=True)
    with contextlib.closing(await relay.listen(server.relay_path)):
        try:
            yield relay
        finally:
            relay.set_target(None)
            server.remove_sockets()
