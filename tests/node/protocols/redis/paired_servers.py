"""Send the same commands to Tenfold and to a real Redis server."""

import asyncio
import socket
import subprocess
import time
from contextlib import asynccontextmanager, closing, contextmanager

from tenfold.cluster.local.free_ports import free_ports
from tests.node.protocols.redis.redis_fuzz import RawClient, as_in_redis_7_0, comparable


class Pair:
    """A connection to each server."""

    def __init__(self, ours, expected):
        self.ours = ours
        self.reference = expected
        self.history = []

    def close(self):
        self.ours.close()
        self.reference.close()

    async def check(self, *commands):
        """Send commands as one pipeline and compare the replies."""
        self.history += commands
        queued = []
        ours, expected = await asyncio.gather(self.ours.send(*commands), self.reference.send(*commands))
        for args, our_reply, their_reply in zip(commands, ours, expected, strict=True):
            if their_reply == ("+", b"QUEUED"):
                queued.append(args)
            elif args == ["EXEC"] and isinstance(their_reply[1], list) and isinstance(our_reply[1], list):
                assert len(our_reply[1]) == len(queued)
                for member, our_element, their_element in zip(queued, our_reply[1], their_reply[1], strict=True):
                    self._compare(member, our_element, their_element)
                continue
            self._compare(args, our_reply, their_reply)

    def _compare(self, args, ours, expected):
        if "XINFO" in args:
            ours = as_in_redis_7_0(ours)
        assert comparable(args, ours) == comparable(args, expected), f"{args} after {self.history[-12:]}"


@asynccontextmanager
async def connected(world, redis_port, db, proto, node="n1"):
    greeting = ["SELECT", str(db)]
    hello = ["HELLO", str(proto)]
    ours = await RawClient.connect(world.port(node), [*hello, "AUTH", "default", world.secret], greeting)
    with closing(Pair(ours, await RawClient.connect(redis_port, hello, greeting))) as pair:
        yield pair


@contextmanager
def redis_server(directory, program="redis-server"):
    """Run a real server, and yield its port."""
    (port,) = free_ports(1)  # An ephemeral port could be reserved for a node before the server has bound it.
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--hz", "500"]
    server = subprocess.Popen([program, *options], cwd=directory, stdout=subprocess.DEVNULL)
    try:
        while not _listens(port):
            assert server.poll() is None, "redis-server did not start"
            time.sleep(0.01)
        yield port
    finally:
        server.kill()
        server.wait()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
