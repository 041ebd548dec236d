"""Ask a running cluster to empty all its services, and wait for it. See docs/internals/reset.md."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.admin import AdminClient
from tenfold.cluster.local.node_client import current_leaders
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen.node_pb2 import StatusReply
from tenfold.proto.gen.reset_pb2 import ResetReply, ResetRequest

RESET_TIMEOUT_S = 60.0
OLD_RELEASE_MESSAGE = "a node runs an older release; upgrade it with `tenfold restart --rolling`"
ADVICE = "start stopped nodes with `tenfold up`, or remove faults with `tenfold heal`"
ATTEMPT_S = 2.5
"""A leader replies within a second even if the reset is unfinished, so one that takes this long is probably paused."""
RESET_OVERDUE_S = 2.0
"""After this long, the nodes refuse the writes that an unfinished reset would delete."""
CANCELLED_WAIT_S = RESET_OVERDUE_S + 0.5


async def reset_cluster(admin: AdminClient, timeout_s: float, snapshot: str = "") -> str:
    """Run a reset to its end. Raises DeadlineExceeded, with a message that says whether it may still finish.

    With the id of a `snapshot`, the reset restores that. The result says why it has not, and is otherwise empty.

    If the call is cancelled once the reset may have begun, it waits until the reset has finished or is overdue, so that
    no later write is deleted. The CancelledError has a note that says what state the cluster is in.
    """
    reset = _Reset(admin, snapshot)
    try:
        await reset.run(timeout_s)
    except asyncio.CancelledError as cancellation:
        if reset.reply.reset:
            with suppress(TenfoldError):
                await reset.run(CANCELLED_WAIT_S)
        cancellation.add_note(reset.describe())
        raise
    except TenfoldError as error:
        # A leader that knows of an outdated node names it in its own message. One that is outdated itself lacks the
        # Reset service, and the generic error for that needs an explanation.
        if error.code is Code.UNKNOWN_CAPABILITY and "older release" not in error.message:
            raise TenfoldError(error.code, OLD_RELEASE_MESSAGE) from None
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

    Resets are numbered in the field `reset`. A request with 0 begins nothing and only fetches the next number. The
    following ones begin the reset with that number or wait for it, so they are safe to retry.
    """

    def __init__(self, admin: AdminClient, snapshot: str) -> None:
        self.reply = ResetReply()
        self._admin = admin
        self._snapshot = snapshot

    async def run(self, timeout_s: float) -> None:
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        while not self.reply.finished:
            request = ResetRequest(reset=self.reply.reset, snapshot=self._snapshot)
            self.reply = await self._admin.call(
                "Run", request, deadline - now(), service="Reset", attempt_timeout_s=ATTEMPT_S
            )

    def describe(self) -> str:
        """Say what has become of the data according to the last reply, and what to do next."""
        reply = self.reply
        if reply.finished:
            return reply.refusal or "the reset has finished, and the data is deleted"
        if not reply.reset:
            outcome = "nothing was deleted"
            return f"{reply.obstacle}; {outcome}; {ADVICE}, and reset again" if reply.obstacle else outcome
        state = f"{reply.obstacle}; the reset is pending" if reply.obstacle else "the reset may have begun"
        return (
            f"{state} and cannot be cancelled: the cluster finishes it as soon as it can, and refuses writes until "
            f"then; {ADVICE}, and see `tenfold status`"
        )
