"""A Redis database whose keys are also in the key-value store."""

from tenfold.client.cache import Settings
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.reply import Context


class PersistedDatabase:
    """Database 2 in an engine of the only node, and the key-value store that backs it."""

    def __init__(self, world, mode):
        self.world = world
        self.mode = mode

    async def __aenter__(self):
        endpoints = self.world.endpoints["n1"]
        self.engine = CacheEngine(endpoints)
        self.kv = (await endpoints.client()).kv
        self.engine.env.settings[2] = Settings(write=self.mode, store="users/")
        self.state = await self.engine.leases.wait_for_lease(1)
        self.space = self.state.space(2)
        return self

    async def __aexit__(self, *error):
        self.state.close()

    async def query(self, *words, db=2):
        return await self.engine.router.query(
            Context(db=db), [item if isinstance(item, bytes) else str(item).encode() for item in words]
        )

    async def stored(self, key):
        entry = await self.kv.get(f"users/{key}")
        return entry and entry.value
