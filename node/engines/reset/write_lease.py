"""Extends the barrier to services that have no shard's log, such as Postgres, on a node that a reset cannot reach.

Such a node has an outdated map, so its own barrier (write_barrier.py) does not stand. It therefore passes requests on
only under a *lease*. It renews the lease with a write that changes nothing, which a shard refuses behind the barrier.
A preparation that has missed a node outwaits that node's lease before the reset may begin.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from tenfold.client.kv.results import Compare, Condition, Delete
from tenfold.cluster.errors import TenfoldError
from tenfold.node.engines.host import HostNode
from tenfold.node.engines.reset.preparation import LEASE_S
from tenfold.node.engines.reset.write_barrier import WriteBarrier

if TYPE_CHECKING:
    from tenfold.client.client import Client

RENEW_AFTER_S = LEASE_S / 3
RETRY_PAUSE_S = 0.1
KEY = "write-lease/{postgres}"
"""It is never written. Its hash tag selects the shard without which Postgres has no primary anyway."""


class WriteLease:
    """The lease of one protocol on one node. It is renewed only while requests arrive."""

    def __init__(self, node: HostNode, barrier: WriteBarrier, client: Callable[[], Awaitable[Client]]) -> None:
        self._node = node
        self._barrier = barrier
        self._client = client
        self._now = node.ports.clock.monotonic
        self._renewed_at = -math.inf  # when the last successful renewal was sent
        self._renewal: asyncio.Future[None] | None = None

    def pending(self, may_write: bool = True) -> asyncio.Future[None] | None:
        """Return None if a request that has just arrived may pass. Otherwise await the result, and ask again."""
        return self._pending_for(self._now()) if may_write else self._barrier.lifted

    async def wait(self) -> None:
        """Return once a request that has just arrived may pass."""
        arrived_at = self._now()
        while (pending := self._pending_for(arrived_at)) is not None:
            await asyncio.shield(pending)

    def _pending_for(self, arrived_at: float) -> asyncio.Future[None] | None:
        if self._barrier.lifted is not None or len(self._node.map.current.members) == 1:
            return self._barrier.lifted
        age_s = arrived_at - self._renewed_at
        if age_s >= RENEW_AFTER_S and self._renewal is None:
            self._renewal = asyncio.get_running_loop().create_future()
            self._node.ports.spawn(self._renew(self._renewal), "renew a write lease")
        return self._renewal if age_s >= LEASE_S else None

    async def _renew(self, renewal: asyncio.Future[None]) -> None:
        """Try to renew the lease, and then resolve `renewal`, even after a failure."""
        try:
            client = await self._client()
            sent_at = self._now()
            await client.kv.transaction([Compare(KEY, Condition.VERSION_EQUAL, 0)], [Delete(KEY)])
            self._renewed_at = sent_at
        except TenfoldError:
            await asyncio.sleep(RETRY_PAUSE_S)
        self._renewal = None
        renewal.set_result(None)
