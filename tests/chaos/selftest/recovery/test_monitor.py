"""The crashes that a node's log shows."""

import json

import pytest

from tenfold.chaos.selftest.recovery.node_logs import find_crashes
from tenfold.cluster.telemetry.events import NODE_CRASHED


def stacks_of(file):
    return f"""Fatal Python error: Segmentation fault

Current thread 0x00007f2c1406db80 (most recent call first):
  File "/tenfold/{file}", line 171 in main

Extension modules: grpc._cython.cygrpc (total: 1)
"""


TRACEBACK = '  File "/tenfold/node/__main__.py", line 171, in main\n'


@pytest.mark.parametrize(
    ("log", "crashes"),
    [
        (json.dumps({"event": NODE_CRASHED, "error": "KeyError(1)"}), ["KeyError(1)"]),
        (stacks_of("node/__main__.py"), ["Segmentation fault"]),
        (stacks_of("extensions/graph/engine/worker.py") + TRACEBACK, []),
        (stacks_of("extensions/graph/engine/worker.py") + stacks_of("node/__main__.py"), ["Segmentation fault"]),
    ],
    ids=["exception", "signal", "worker", "worker and node"],
)
def test_a_fatal_signal_is_a_crash_unless_it_hit_a_worker_process(log, crashes):
    assert [error for error, _ in find_crashes(log.encode())] == crashes
