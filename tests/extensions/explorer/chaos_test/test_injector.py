"""What delays a fault of the timeline, and what the report says if it is late."""

import asyncio
import socket
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import psutil

from tenfold.chaos.nemesis import real_target
from tenfold.extensions.explorer.chaos_test import connections, injector
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.reports import Report
from tenfold.extensions.explorer.runtime.experiment import Experiment, Fault


def test_the_connections_of_all_processes_come_from_one_reading_of_the_table(monkeypatch):
    read = Mock(wraps=connections._read_connection_table)
    monkeypatch.setattr(connections, "_read_connection_table", read)
    me = psutil.Process()
    server = socket.create_server(("127.0.0.1", 0))
    with server, socket.create_connection(server.getsockname()), server.accept()[0]:
        protocols = {server.getsockname()[1]: "redis"}
        counts = connections.count_connections([me, me], {"n1": me, "n2": me.parent()}, protocols)
        assert read.call_count == 1
        assert (counts["n1"]["redis"], counts["n2"]) == (1, Counter())
        assert connections.has_tcp_connection([me]) and not connections.has_tcp_connection([])


async def test_a_fault_that_waited_for_its_target_is_reported_as_late(tmp_path, monkeypatch):
    timeline = (Fault("kill", "n2", for_s=60), Fault("kill", "primary", at_s=0.01, for_s=60))
    experiment = Experiment("test", Path(), 1, timeline=timeline)
    cluster = SimpleNamespace(nodes=["n1", "n2"], check_node_names=list, kill=AsyncMock())
    subject = injector.Injector(experiment, cluster, SimpleNamespace(replicas_by_name={}), {})
    elapsed_s = [0.0]

    async def find_slowly(_cluster, _role):
        elapsed_s[0] = 2.51
        return "n1"

    monkeypatch.setattr(real_target, "find_node", find_slowly)
    monkeypatch.setattr(subject, "_elapsed_s", lambda: elapsed_s[0])
    subject.start()
    async with asyncio.timeout(10):
        while len(subject.injected) < len(timeline):
            await asyncio.sleep(0.01)
    await subject.stop()
    notes = Report(Outcome(experiment, 0, 1, subject.injected), tmp_path, "repeat").document()["notes"]
    assert notes == [f"{timeline[1].label} came 2.5 s later than in the timeline"]


def test_the_report_uses_the_clock_of_the_timeline_and_names_a_fault_of_a_dead_node(tmp_path):
    timeline = (Fault("kill", "n2", at_s=3, for_s=4), Fault("partition", "n2", at_s=5, for_s=1))
    records = [
        injector.FaultRecord(entry, entry, "n2", 102 + entry.at_s, 102 + entry.at_s + entry.for_s, nodes=("n2",))
        for entry in timeline
    ]
    outcome = Outcome(Experiment("test", Path(), 1, timeline=timeline), 100, 110, records, timeline_start_s=102)
    report = Report(outcome, tmp_path, "repeat")
    assert "kill n2 at 3.0 s for 4.0 s" in report.summary()
    assert "partition:n2 at 5.0 s had no effect: n2 was down for as long as it lasted" in report.summary()
    assert [(fault["at_s"], fault["start_s"]) for fault in report.document()["faults"]] == [(3, 5), (5, 7)]
