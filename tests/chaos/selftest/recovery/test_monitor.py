"""The crashes that a node's log shows."""

import asyncio
import io
import json
from unittest.mock import Mock

import pytest

from tenfold.chaos.selftest.history import Recorder, make_header
from tenfold.chaos.selftest.recovery.node_logs import POLL_S, NodeLogs, find_crashes
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.telemetry.events import NODE_CRASHED
from tests.waiting import advance_time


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


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "text", [json.dumps({"event": NODE_CRASHED, "error": "KeyError(1)"}) + "\n", stacks_of("node/__main__.py")]
)
async def test_a_crash_is_recorded_once_and_while_the_run_goes_on(tmp_path, text):
    log, events = tmp_path / "node.log", []
    cluster = Mock(LocalCluster, nodes=["n1"], layout=Mock(log_path=lambda _: log))
    recorder = Recorder(io.BytesIO(), make_header(1, {}, {}))
    recorder.listeners.append(events.append)
    logs = NodeLogs(cluster, recorder)
    with log.open("ab", buffering=0) as file, logs:
        watching = asyncio.create_task(logs.watch())
        for part in (text[:15], text[15:]):
            file.write(part.encode())
            await advance_time(2 * POLL_S)
        assert [event.f for event in events] == ["crashed"] and logs.crashed_nodes == {"n1"}
        await cancel_and_wait([watching])
    assert [event.f for event in events].count("crashed") == 1
