"""Ask a running cluster to empty all its services, and wait for it. See docs/internals/reset.md."""

from __future__ import annotations

import asyncio

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.admin import AdminClient
from tenfold.proto.gen.reset_pb2 import ResetReply, ResetRequest

RESET_TIMEOUT_S = 60.0
OLD_RELEASE_MESSAGE = "a node runs an older release; upgrade it with `tenfold restart --rolling`"
ATTEMPT_S = 2.5
"""A leader replies within a second even if the reset is unfinished, so one that takes this long is probably paused."""


async def reset_cluster(admin: AdminClient, timeout_s: float, snapshot: str = "") -> str:
    """Run a reset to its end. Raises DeadlineExceeded, with a message that says whether it may still finish.

    Resets are numbered in the field `reset`. The first request, with 0, begins nothing and only fetches the next
    number. The following ones begin the reset with that number or wait for it, so they are safe to retry.

    With the id of a `snapshot`, the reset restores that. The result says why it has not, and is otherwise empty.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    reply = ResetReply()
    try:
        while not reply.finished:
            request = ResetRequest(reset=reply.reset, snapshot=snapshot)
            reply = await admin.call("Run", request, deadline - now(), service="Reset", attempt_timeout_s=ATTEMPT_S)
    except TenfoldError as error:
        # A leader that knows of an outdated node names it in its own message. One that is outdated itself lacks the
        # Reset service, and the generic error for that needs an explanation.
        if error.code is Code.UNKNOWN_CAPABILITY and "older release" not in error.message:
            raise TenfoldError(error.code, OLD_RELEASE_MESSAGE) from None
        if error.code is not Code.DEADLINE_EXCEEDED:
            raise
        reason = reply.obstacle or "the metadata shard has no reachable leader"
        if reply.reset:  # With a number, the reset may have begun.
            outcome = "it continues by itself as soon as it can, and then also deletes newer data"
        else:
            outcome = "nothing was deleted"
        message = f"the reset did not finish within {timeout_s:g} s: {reason}; {outcome}; run `tenfold heal`"
        raise TenfoldError(Code.DEADLINE_EXCEEDED, message) from None
    return reply.refusal
