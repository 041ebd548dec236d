"""How the requests of Tenfold's own client appear in the trace."""

import pytest

from tenfold.node.services.native_trace import describe_operations
from tenfold.proto.gen.stream_group_pb2 import GroupOp


@pytest.mark.parametrize(
    ("kinds", "is_housekeeping"),
    [([GroupOp.BEAT], True), ([GroupOp.BEAT, GroupOp.COMMIT], False), ([GroupOp.LEAVE], False)],
)
def test_a_consumers_heartbeat_is_housekeeping_unless_it_comes_with_work(kinds, is_housekeeping):
    details = describe_operations([("stream.manage", ["group"], GroupOp(kind=kind)) for kind in kinds])
    assert bool(details.is_housekeeping) == is_housekeeping
