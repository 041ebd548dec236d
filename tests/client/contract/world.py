"""One real node in virtual time, with the engines that serve the cache, chunk files and resets."""

import asyncio
import random
from itertools import count
from types import SimpleNamespace

from tenfold import Client
from tenfold.cluster.local.admin import AdminClient
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.local.reset import reset_cluster
from tenfold.node.engines.blob.chunk_service import ChunkService
from tenfold.node.engines.reset.background import ResetTasks
from tenfold.node.storage.chunks import ChunkFiles
from tenfold.node.storage.folder import RealFolder
from tests.client.cache.cache_world import CacheWorld

NODE = "n1"
PROGRAMS_HOST = "programs"
TIMEOUT_S = 900


class ContractWorld(CacheWorld):
    """`admin` is a client that prepares and inspects data. It is never the one under test."""

    def __init__(self, folder, program_class):
        super().__init__(nodes=1)
        self.folder = folder
        self._timeout = asyncio.timeout(None)
        self._program_class = program_class
        self._programs = []
        self._numbers = count()

    async def __aenter__(self):
        await super().__aenter__()
        self._dial_from_program = self.dial(self.process(PROGRAMS_HOST))
        self.admin = self.client()
        await self.admin.start()
        return self

    async def __aexit__(self, *error):
        for program in self._programs:
            await program.close()
        await self.admin.close()
        await super().__aexit__(*error)

    def _ports(self, name):
        ports = super()._ports(name)
        chunks = ChunkService(
            ChunkFiles(RealFolder(self.folder / "chunks"), 0), self.folder / "keys", asyncio.to_thread
        )
        self._resets = ResetTasks()
        engines = [("Chunk", chunks), *self._resets.handlers]
        return ports | {"serve": lambda handlers, address: ports["serve"]([*handlers, *engines], address)}

    async def _start_node(self, name, node):
        await super()._start_node(name, node)
        host = SimpleNamespace(node=node, reset_hooks=self.reset_hooks[name], responsive_peers=list)
        node.ports.spawn(self._resets.run(host), "resets")

    async def program(self, **options):
        """Start a program with a new client, which gets the `options`."""
        program = self._program_class()
        options |= {"dial": self._dial_from_program, "random": random.Random(next(self._numbers))}
        await program.start(lambda: Client([self.addresses[NODE]], **options))
        self._programs.append(program)
        return program

    def new_name(self):
        """Return a name that is valid in every service, and is no prefix of another."""
        return f"name-{next(self._numbers):04}"

    def drop_replies(self):
        """Let the requests of programs arrive, but not their replies, until `recover`."""
        self.network.block(NODE, PROGRAMS_HOST)

    async def recover(self):
        """Restart the node, which breaks all connections, and heal the network."""
        await (self.restart(NODE) if self.nodes else self.start(NODE))
        self.network.unblock(NODE, PROGRAMS_HOST)

    async def reset(self):
        """Delete all data, as `tenfold reset` does."""
        nodes = NodeClient(self._dial_from_program)
        await reset_cluster(AdminClient(nodes, lambda: [self.addresses[NODE]]), timeout_s=30)
        await nodes.close()
        await self.advance_time(0.1)  # Clients learn of it from the shard map.
