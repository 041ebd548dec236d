"""Script the faults of a fake cluster, and read the outcome of a call."""

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.proto.gen import node_pb2
from tests.client.fake_cluster import Fault


def faults_in_sequence(*faults):
    """Return a fault rule that applies `faults` to the next calls that contain a command."""
    remaining = iter(faults)

    def rule(node, request):
        has_command = any(sub.mode == node_pb2.COMMAND for sub in request.requests)
        return next(remaining, Fault.NONE) if has_command else Fault.NONE

    return rule


async def outcome_code(work):
    try:
        await work
    except TenfoldError as error:
        return error.code
    return Code.OK
