"""The metadata leader's preparation of a reset: the first phase of a two-phase commit, whose decision is the caller's.

The caller's first request raises a numbered *barrier* (see write_barrier.py) in the shard map, and stores its *mark* in
the log of every shard. Only the second request begins the reset. If that does not arrive, the barrier is cancelled, and
nothing is deleted.

Invariant: a reset begins only on a request that was sent after every shard refused writes, and those refuse writes
until it has finished. Whichever processes are killed, a write that is sent afterwards is therefore never deleted.
"""

import asyncio
from contextlib import suppress

import structlog

from tenfold.cluster.errors import TenfoldError
from tenfold.node.engines.host import HostNode
from tenfold.node.engines.reset.driver import RETRY_PAUSE_S, ResetDriver
from tenfold.proto.gen.meta_pb2 import MetaCommand

BEGIN_WITHIN_S = 2.0
"""How long a barrier waits for its caller's next request."""
PREPARE_WAIT_S = 1.0
"""How long one request waits for the marks. Its caller takes a leader that is much slower for paused."""
MARK_TIMEOUT_S = 2.0
MARK_TIMEOUT_S_MAX = 16.0
"""How long the shards may take to store a barrier before they are asked again. It doubles with each attempt."""
LEASE_S = 3.0
"""How long a node that misses a barrier may still pass requests on (see write_lease.py)."""
CLOCK_RATE_MARGIN = 1.1
UNFINISHED = "the shards are still preparing for the reset"

log = structlog.get_logger("reset")


class Preparation:
    """Raises and cancels barriers while this node leads the metadata shard."""

    def __init__(self, node: HostNode, driver: ResetDriver) -> None:
        self._node = node
        self._driver = driver
        self._now = asyncio.get_running_loop().time
        self._marked = 0  # the newest barrier that this process has stored in every shard
        self._cancelled = 0  # the newest barrier whose cancellation it has proposed
        self._marking: asyncio.Task[TenfoldError | None] | None = None  # until a request has taken its result
        self._obstacle = UNFINISHED
        self._preparing_count = 0
        self._cancel_at = 0.0

    @property
    def may_begin(self) -> bool:
        """Whether a reset may be proposed now. Raises NOT_LEADER."""
        ended = max(self._node.meta.leader_map().barriers_ended, self._cancelled)
        return self._marked > ended

    async def prepare(self) -> str:
        """Make every shard refuse writes. Return "", or else the obstacle. Raises TenfoldError.

        Slow disks or links need longer than a request may take. The work then continues, and the caller asks again.
        """
        self._preparing_count += 1
        try:
            obstacle = await self._wait_for_marking()
            self._cancel_at = self._now() + BEGIN_WITHIN_S
            return obstacle
        finally:
            self._preparing_count -= 1

    async def _wait_for_marking(self) -> str:
        """Start the marking unless an earlier request has. Return "" if it has succeeded, or else the obstacle."""
        earlier = self._marking
        marking = self._marking = earlier or asyncio.create_task(self._mark(), name="prepare a reset")
        if not marking.done():
            await asyncio.wait([marking], timeout=PREPARE_WAIT_S)
            if earlier or not marking.done() or marking.cancelled():  # A confirmation needs a whole request's time.
                return self._obstacle
        if self._marking is marking:
            self._marking = None
        if error := marking.result():
            raise error
        if earlier:  # Its commit does not prove that this node still leads.
            await self.confirm_leadership()
        return ""

    async def _mark(self) -> TenfoldError | None:
        """Raise a barrier, and store it in every shard. An error is returned, because no request may collect it."""
        meta = self._node.meta
        self._obstacle = UNFINISHED
        try:
            await meta.propose(MetaCommand(raise_barrier=True))
            shard_map = meta.leader_map()
            is_pending = shard_map.resets_begun > shard_map.resets_finished  # Then the shards refuse writes already.
            timeout_s = MARK_TIMEOUT_S
            missed = set() if is_pending else {member.node for member in shard_map.members}
            while not is_pending and (obstacle := await self._driver.mark_shards(shard_map, timeout_s, missed)):
                self._obstacle = obstacle
                timeout_s = min(2 * timeout_s, MARK_TIMEOUT_S_MAX)
            if missed:
                self._obstacle = f"unreachable nodes may still accept writes: {', '.join(sorted(missed))}"
                await asyncio.sleep(LEASE_S * CLOCK_RATE_MARGIN)
        except TenfoldError as error:
            return error
        self._marked = max(self._marked, shard_map.barriers_raised)
        return None

    def _stop_marking(self) -> None:
        if self._marking is not None:
            self._marking.cancel()
            self._marking = None

    async def confirm_leadership(self) -> None:
        """Commit a command that changes nothing. A deposed leader's map could lack a reset. Raises TenfoldError."""
        await self._node.meta.propose(MetaCommand(begin_reset=0))

    async def cancel(self) -> None:
        """End the barriers that no reset has taken over. Raises TenfoldError."""
        self._stop_marking()
        shard_map = self._node.meta.leader_map()
        if shard_map.barriers_raised > shard_map.barriers_ended:
            self._cancelled = shard_map.barriers_raised
            await self._node.meta.propose(MetaCommand(cancel_barrier=self._cancelled))
            log.info("a prepared reset was cancelled; nothing was deleted")
            await self._driver.announce_map()

    async def run(self) -> None:
        """Cancel the barriers of failed preparations, of callers that have gone and of earlier leaders, forever."""
        meta = self._node.meta
        try:
            while True:
                if not meta.term or meta.map is None or meta.map.barriers_raised <= meta.map.barriers_ended:
                    await meta.changed()
                    continue
                if not self._preparing_count and self._now() >= self._cancel_at:
                    with suppress(TenfoldError):  # The leadership has probably ended.
                        await self.cancel()
                await asyncio.sleep(RETRY_PAUSE_S)
        finally:
            self._stop_marking()
