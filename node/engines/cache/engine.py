"""The cache engine of one node: the object to which the Redis and Memcached protocols pass their commands."""

from __future__ import annotations

from functools import partial

from tenfold.node.engines.cache.durable.forwarding import Forwarder
from tenfold.node.engines.cache.durable.service import DurableService
from tenfold.node.engines.cache.holdings import CacheHoldings
from tenfold.node.engines.cache.sharding.broadcast import publish_notifications
from tenfold.node.engines.cache.sharding.router import Router
from tenfold.node.engines.host import EngineHost


class CacheEngine(Router):
    """Serves every kind of Redis database: distributed and durable.

    A distributed database spreads its keys over all shards, and is served by the base class `Router`. A durable one
    keeps all its keys in one shard, commits every write to that shard's Raft log, and is served by `durable` and
    `forwarder`.
    """

    def __init__(self, host: EngineHost) -> None:
        super().__init__(host)
        self.memory.notifier.publish = partial(publish_notifications, self)
        self.durable = DurableService(self)
        """Executes requests for the durable databases whose shard this node leads."""
        self.forwarder = Forwarder(self, self.durable)
        """Sends the requests of this node's clients to the leaders of durable databases."""
        self.holdings = CacheHoldings(self, self.forwarder)

    def tick(self) -> None:
        """Run the periodic maintenance of both kinds of database."""
        super().tick()
        self.durable.tick()
        self.forwarder.tick()

    def give_up_requests(self) -> None:
        """Make sure that no command that waits for another node runs later, when its client has long moved on."""
        for link in list(self.links.values()):
            link.give_up()
        self.give_up_parked()
        self.forwarder.give_up_requests()
