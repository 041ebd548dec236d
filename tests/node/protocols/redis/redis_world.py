"""Nodes in one process, each with the Redis protocol on a loopback port."""

import asyncio
from unittest.mock import patch

import redis.asyncio as redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.types import DEFAULTS_DURABLE_REDIS
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.protocols.endpoints.registry import Endpoints
from tenfold.node.protocols.redis import endpoint as redis_endpoint
from tests.node.protocols.loopback_world import LoopbackWorld


class World(LoopbackWorld):
    """A cluster as the first releases created it: database 0 is a cache."""

    secret = "secret"
    services = ("redis",)

    async def __aenter__(self):
        self.endpoints = {}
        self.clients = []
        self.engines = {}
        self._recording = patch.object(redis_endpoint, "CacheEngine", self._new_engine)
        self._recording.start()
        await super().__aenter__()
        await self.until(
            lambda: all(self.leader(shard) for shard in range(self.shards + 1)), "every shard has a leader"
        )
        return self

    async def __aexit__(self, *error):
        self._recording.stop()
        for client in self.clients:
            await client.aclose()
        for endpoints in self.endpoints.values():
            await endpoints.close()
        await super().__aexit__(*error)

    def _new_engine(self, endpoints):
        engine = self.engines[endpoints.node.config.node] = CacheEngine(endpoints)
        return engine

    async def start(self, name, **more):
        node = await super().start(name, **more)
        endpoints = self.endpoints[name] = Endpoints("127.0.0.1", ProtocolSettings([*self.services], self.secret), {})
        endpoints.port = lambda protocol, node: self.port(node) if node in self.endpoints else 0
        endpoints.open(node, lambda work, name: asyncio.get_running_loop().create_task(work))
        return node

    def port(self, name):
        return self.endpoints[name].ports["redis"]

    def client(self, name="n1", *, db=0, **more):
        """Return a client that tries once, and waits as long as its test does."""
        client = redis.Redis(
            port=self.port(name),
            db=db,
            **{"password": self.secret, "retry": Retry(NoBackoff(), 0), "socket_timeout": None} | more,
        )
        self.clients.append(client)
        return client

    def blocked_clients(self, db, key):
        """Return how many clients wait for a key at the node that leads it."""
        count = 0
        for engine in self.engines.values():
            if db in engine.durable.databases:
                count += len(engine.durable.databases[db].waiters.waiting_for(key))
            count += sum(
                len(state.blocked_clients.get((db, key), ()))
                for state in engine.handover.shard_states
                if state is not None
            )
        return count

    @property
    def quiescent(self):
        leaders = {shard: self.leader(shard) for shard in range(1, self.shards + 1)}
        return all(node and node.shards.replicas[shard].core.quiescent for shard, node in leaders.items())


class DurableWorld(World):
    """A new cluster: database 0 is durable."""

    defaults = DEFAULTS_DURABLE_REDIS

    def database(self):
        """Return database 0 on the node that has it open."""
        opened = [engine.durable.databases.get(0) for name, engine in self.engines.items() if name in self.nodes]
        (database,) = [database for database in opened if database is not None and database.current]
        return database

    async def unload_keys(self):
        """Remove all keys from memory, so that the next commands read what was stored."""
        space = self.database().space
        await self.until(lambda: space.committing is None and not space.open_batch.keys, "all is committed")
        for key in list(space.data):
            space.stored.pop(key, None)
            space.unload(key)

    async def crash(self, name):
        """End a node without a handover. Its connections break, and its disk keeps what was synced."""
        engine = self.engines.pop(name, None)  # An endpoint starts with its first connection, which may not have come.
        endpoints = self.endpoints.pop(name)
        for task in engine.env.tasks if engine else ():
            task.cancel()
        for other in self.engines.values():
            for link in list(other.links.by_node.values()):
                if link.node == name and link.transport is not None:
                    link.transport.abort()
        for link in list(engine.links.by_node.values()) if engine else ():
            if link.transport is not None:
                link.transport.abort()
        await self._kill_node(name)
        await endpoints.close()
