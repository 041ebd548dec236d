"""The metadata leader's preparation of a reset: the first phase of a two-phase commit, whose decision is the caller's.

The caller's first request raises a numbered *barrier* (see write_barrier.py) in the shard map, and stores its *mark* in
the log of every shard. Only the second request begins the reset. If that does not arrive, the barrier is cancelled, and
nothing is deleted.

Invariant: a reset begins only on a request that was sent after every shard refused writes, and those refuse writes
until it has finished. Whichever processes are killed, a write that is sent afterwards is therefore never deleted.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

import structlog

from tenfold.cluster.errors import TenfoldError
from tenfold.node.engines.host import HostNode
from tenfold.node.engines.reset.driver import RETRY_PAUSE_S, ResetDriver
from tenfold.node.replication.state_machine.wipe import FEATURE_RESET_BARRIER
from tenfold.proto.gen.meta_pb2 import MetaCommand

BEGIN_WITHIN_S = 2.0
"""How long a prepared reset waits for the request that begins it."""

log = structlog.get_logger("reset")


class Preparation:
    """Raises and cancels barriers while this node leads the metadata shard."""

    def __init__(self, node: HostNode, driver: ResetDriver) -> None:
        self._node = node
        self._driver = driver
        self._now = asyncio.get_running_loop().time
        self._marked = 0  # the newest barrier that this process has stored in every shard
        self._cancelled = 0  # the newest barrier whose cancellation it has proposed
        self._preparing_count = 0
        self._cancel_at = 0.0

    @property
    def is_supported(self) -> bool:
        """Whether every member applies a barrier's entries. An earlier barrier proves that for those that are down."""
        node = self._node
        return bool(node.meta.leader_map().barriers_raised) or node.peers.all_support(FEATURE_RESET_BARRIER)

    @property
    def may_begin(self) -> bool:
        """Whether a reset may be proposed now. During an upgrade it begins unprepared. Raises NOT_LEADER."""
        ended = max(self._node.meta.leader_map().barriers_ended, self._cancelled)
        return self._marked > ended or not self.is_supported

    async def prepare(self) -> str:
        """Make every shard refuse writes. Return "", or else the obstacle. Raises TenfoldError."""
        meta = self._node.meta
        if not self.is_supported:
            await self.confirm_leadership()
            return ""
        self._preparing_count += 1
        try:
            await meta.propose(MetaCommand(raise_barrier=True))
            shard_map = meta.leader_map()
            is_pending = shard_map.resets_begun > shard_map.resets_finished  # Then the shards refuse writes already.
            if not is_pending and (obstacle := await self._driver.mark_shards(shard_map)):
                return obstacle
            self._marked = max(self._marked, shard_map.barriers_raised)
            self._cancel_at = self._now() + BEGIN_WITHIN_S
            return ""
        finally:
            self._preparing_count -= 1

    async def confirm_leadership(self) -> None:
        """Commit a command that changes nothing. A deposed leader's map could lack a reset. Raises TenfoldError."""
        await self._node.meta.propose(MetaCommand(begin_reset=0))

    async def cancel(self) -> None:
        """End the barriers that no reset has taken over. Raises TenfoldError."""
        shard_map = self._node.meta.leader_map()
        if shard_map.barriers_raised > shard_map.barriers_ended:
            self._cancelled = shard_map.barriers_raised
            await self._node.meta.propose(MetaCommand(cancel_barrier=self._cancelled))
            log.info("a prepared reset was cancelled; nothing was deleted")
            await self._driver.announce_map()

    async def run(self) -> None:
        """Cancel the barriers of failed preparations, of callers that have gone and of earlier leaders, forever."""
        meta = self._node.meta
        while True:
            if not meta.term or meta.map is None or meta.map.barriers_raised <= meta.map.barriers_ended:
                await meta.changed()
                continue
            if not self._preparing_count and self._now() >= self._cancel_at:
                with suppress(TenfoldError):  # The leadership has probably ended.
                    await self.cancel()
            await asyncio.sleep(RETRY_PAUSE_S)
