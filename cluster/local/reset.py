"""Ask a running cluster to empty all its services, and wait for it. See docs/internals/backup.md."""

import asyncio
import math
from collections.abc import Iterable
from contextlib import suppress

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.admin import AdminClient
from tenfold.cluster.local.node_client import current_leaders
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen.node_pb2 import StatusReply
from tenfold.proto.gen.reset_pb2 import ResetReply, ResetRequest

RESET_TIMEOUT_S = 60.0
ADVICE = "start stopped nodes with `tenfold up`, or remove faults with `tenfold heal`"
ATTEMPT_S = 2.5
"""A leader replies within a second even if the reset is unfinished, so one that takes this long is probably paused."""
RESET_OVERDUE_S = 2.0
"""A call that fails or is cancelled waits this long for a reset that has begun, which usually finishes by then."""


async def reset_cluster(admin: AdminClient, timeout_s: float, snapshot: str = "") -> str:
    """Run a reset to its end. Raises DeadlineExceeded, with a message that says whether it may still finish.

    With the id of a `snapshot`, the reset restores that. The result says why it has not, and is otherwise empty.

    If the call fails or is cancelled once the reset may have begun, it first waits until the reset has finished or is
    overdue. Its message says what has become of the data. A CancelledError has that message as a note.
    """
    reset = _Reset(admin, snapshot)
    try:
        await reset.run_until_safe(timeout_s)
    except asyncio.CancelledError as cancellation:
        cancellation.add_note(reset.describe())
        raise
    except TenfoldError as error:
        if error.code is Code.DEADLINE_EXCEEDED:
            reason = "" if reset.reply.obstacle else "the metadata shard has no reachable leader; "
            message = f"the reset did not finish within {timeout_s:g} s: {reason}{reset.describe()}"
            raise TenfoldError(error.code, message) from None
        if reset.reply.reset:
            raise TenfoldError(error.code, f"{error.message}; {reset.describe()}") from None
        raise
    return reset.reply.refusal


def find_reset_obstacle(replies: Iterable[StatusReply | None]) -> str:
    """Return what an unfinished reset is waiting for according to the nodes' statuses, or "" if none reports one."""
    reported = [reply for reply in replies if reply is not None]
    leader = current_leaders(reported).get(META_SHARD)
    return next((reply.reset_obstacle for reply in reported if reply.node == leader), "")


class _Reset:
    """The calls of one reset.

    Resets are numbered in the field `reset`. A request with 0 only prepares one, and fetches its number. The
    following ones begin the reset with that number or wait for it, so they are safe to retry. A reply with 0 means that
    it must be prepared again.
    """

    def __init__(self, admin: AdminClient, snapshot: str) -> None:
        self.reply = ResetReply()
        self._admin = admin
        self._snapshot = snapshot
        self._now = asyncio.get_running_loop().time
        self._overdue_at = math.inf  # It is known once a leader has confirmed that the reset has begun.

    async def run_until_safe(self, timeout_s: float) -> None:
        """Run the reset. Before raising an error or a cancellation, wait until it has finished or is overdue."""
        try:
            try:
                await self._run_until(self._now() + timeout_s)
            except TenfoldError:
                await self._wait_until_overdue()
                if not self.reply.finished:
                    raise
        except asyncio.CancelledError:
            await self._wait_until_overdue()
            raise

    async def _wait_until_overdue(self) -> None:
        """Wait until the reset has finished or is overdue, unless no leader confirms that it has begun."""
        if self.reply.reset and not self.reply.finished and self._overdue_at == math.inf:
            with suppress(TenfoldError):
                await self._call(ATTEMPT_S)
        if self._overdue_at < math.inf:
            with suppress(TenfoldError):
                await self._run_until(self._overdue_at)

    async def _run_until(self, deadline: float) -> None:
        while not self.reply.finished:
            await self._call(deadline - self._now())

    async def _call(self, timeout_s: float) -> None:
        request = ResetRequest(reset=self.reply.reset, snapshot=self._snapshot)
        self.reply = await self._admin.call("Run", request, timeout_s, service="Reset", attempt_timeout_s=ATTEMPT_S)
        if request.reset and self.reply.reset:
            self._overdue_at = min(self._overdue_at, self._now() + RESET_OVERDUE_S)

    def describe(self) -> str:
        """Say what has become of the data according to the last reply, and what to do next."""
        reply = self.reply
        if reply.finished:
            return reply.refusal or "the reset has finished, and the data is deleted"
        if not reply.reset:
            outcome = "nothing was deleted"
            return f"{reply.obstacle}; {outcome}; {ADVICE}, and reset again" if reply.obstacle else outcome
        state = "the reset may have begun" if self._overdue_at == math.inf else "the reset is pending"
        if reply.obstacle:
            state = f"{reply.obstacle}; {state}"
        return (
            f"{state} and cannot be cancelled: the cluster finishes it as soon as it can, and refuses writes until "
            f"then; {ADVICE}, and see `tenfold status`"
        )
