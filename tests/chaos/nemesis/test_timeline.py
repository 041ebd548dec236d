"""A timeline is injected as written, on its own clock, and says which faults could have no effect."""

import asyncio
import io
from itertools import pairwise

import pytest

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.base.report.terminal import render_text
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.real_target import RealTarget
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.random import RandomSchedule, plan_faults
from tenfold.chaos.nemesis.schedules.timeline import RECOVERY_S, Timeline, draw_times
from tenfold.chaos.selftest.checkers.fault_periods import find_fault_periods
from tenfold.chaos.selftest.checkers.occasions import NodeFaults
from tenfold.chaos.selftest.checkers.timeline import describe_ineffective, find_timed_faults
from tenfold.chaos.selftest.history import Recorder, make_header, parse_history
from tenfold.chaos.selftest.report.timeline_table import timeline_section
from tenfold.cluster.errors import Code, TenfoldError
from tests.chaos.nemesis.fake_cluster import FakeCluster
from tests.client import virtual_time

SETUP_S = 100


class FakeHolders:
    """Each entry has a holder, which is never replaced."""

    def __init__(self, recorder, entries):
        self._recorder, self._entries, self._killed = recorder, entries, set()

    async def hit_holder(self, position, for_s):
        kind = self._entries[position].kind
        if position in self._killed:
            raise TenfoldError(Code.UNAVAILABLE, "it is dead")
        self._recorder.record_fault("invoke", kind, node="holder-5", entry=position)
        if kind == "kill-holder":
            self._killed.add(position)
        else:
            await asyncio.sleep(for_s)
        self._recorder.record_fault("ok", kind, node="holder-5", entry=position)


def run(entries, duration_s=10, random_faults=(), cluster=None):
    """Run a timeline in virtual time, and return its history."""
    cluster = cluster or FakeCluster(shards=1)
    file = io.BytesIO()

    async def main():
        clock = asyncio.get_running_loop().time
        start_ns = round((clock() - SETUP_S) * 1e9)
        recorder = Recorder(file, make_header(1, {}, {}), lambda: round(clock() * 1e9), start=start_ns)
        nemesis = Nemesis(RealTarget(cluster), recorder)
        timeline = Timeline(nemesis, entries, duration_s, seed=1, holders=FakeHolders(recorder, entries))
        schedule = RandomSchedule(nemesis, must_wait=timeline.takes_node_down_soon)
        await schedule.start()
        await asyncio.gather(timeline.run(), schedule.run(plan_faults(1, duration_s, random_faults), duration_s))
        await asyncio.gather(timeline.settle(), schedule.settle())
        assert not nemesis.down and not cluster.faults.active and cluster.up == set(cluster.nodes)

    virtual_time.run(main())
    return parse_history(file.getvalue().split(b"\n"))


def test_faults_keep_their_times_and_end_with_the_duration():
    entries = [Entry("kill", "n1", 3, 2, every_s=6), Entry("partition", "n2", 4, peers=("n3",))]
    faults = find_timed_faults(run(entries), entries)
    assert [(fault.nodes, fault.due_s, fault.start_s, fault.end_s) for fault in faults] == [
        (["n1"], 3, 3, 5),
        (["n2"], 4, 4, 10),
        (["n1"], 9, 9, 10),
    ]
    assert faults[1].note == "n2 > n3, n3 > n2"


def test_the_time_that_a_killed_node_takes_to_start_is_shown():
    class SlowCluster(FakeCluster):
        async def restart(self, *arguments, **keywords):
            await asyncio.sleep(1.5)
            return await super().restart(*arguments, **keywords)

    entries = [Entry("kill", "n1", 3, 2)]
    section = timeline_section(find_timed_faults(run(entries, cluster=SlowCluster(shards=1)), entries), 1)
    assert "2.0 s, plus 1.5 s to start again" in render_text(section)


def test_faults_of_holders_keep_their_times_and_one_without_a_holder_is_skipped():
    entries = [Entry("kill-holder", at_s=1, every_s=5), Entry("pause-holder", at_s=8)]
    faults = find_timed_faults(run(entries), entries)
    assert [(fault.kind, fault.start_s, fault.end_s, fault.no_effect) for fault in faults] == [
        ("kill-holder", 1, 1, ""),
        ("kill-holder", 6, 6, "it is dead"),
        ("pause-holder", 8, 10, ""),
    ]


def test_overlapping_faults_of_one_node_each_have_their_own_period():
    history = run([Entry("latency", "n1", 1, 3), Entry("slow-disk", "n1", 2, 6), Entry("kill", "n1", 3, 3)])
    ends_s = {period.kind: round(period.end_ns / 1e9) - SETUP_S for period in find_fault_periods(history)}
    assert ends_s == {"latency": 4, "slow-disk": 8, "kill": 6}


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (Entry("partition", "n1", 3, 1), "n1 was down for as long as it lasted"),
        (Entry("partition", "n2", 2, 3, peers=("n1",)), "n1 was down for as long as it lasted"),
        (Entry("pause", "n1", 3, 1), "n1 was already down"),
        (Entry("partition", "n1", 3, 3), ""),
        (Entry("partition", "n2", 3, 1, peers=("n1", "n3")), ""),
        (Entry("pause", "n1", 5, 1), ""),
        (Entry("pause", "n1", 3, 1, every_s=4), ""),
    ],
)
def test_a_fault_has_no_effect_only_if_its_node_is_dead_throughout(entry, reason):
    entries = [entry, Entry("kill", "n1", 2, 3)]
    lines = describe_ineffective(entries, find_timed_faults(run(entries), entries))
    assert lines == ({entry: f"{entry.label} at {entry.at_s} s had no effect: {reason}"} if reason else {})


@pytest.mark.parametrize(
    ("entry", "dead_nodes", "reason"),
    [
        (Entry("partition", "n1", 3, 1), ["n2", "n3", "n4", "n5"], "n2 and n3 and n4 and n5 were down"),
        (Entry("partition", "n1", 3, 1), ["n2", "n3", "n4"], ""),
        (Entry("partition", "n1", 3, 1, peers=("zone:b",)), ["n2"], "n2 was down"),
        (Entry("star", "n1", 3, 1), ["n3", "n4", "n5"], "n3 and n4 and n5 were down"),
        (Entry("star", "n1", 3, 1), ["n4", "n5"], ""),
    ],
)
def test_a_partition_has_no_effect_if_each_of_its_links_has_a_dead_end(entry, dead_nodes, reason):
    cluster = FakeCluster()
    cluster.check_node_names = lambda names: ["n2" if name == "zone:b" else name for name in names]
    entries = [entry, Entry("kill", at_s=2, for_s=3).aimed_at(dead_nodes)]
    _, partition = find_timed_faults(run(entries, cluster=cluster), entries)
    assert partition.no_effect == (reason and f"{reason} for as long as it lasted")


def test_a_long_outage_of_all_nodes_is_one_fault_and_no_failure_to_recover():
    outage = Entry("kill", at_s=2, for_s=70).aimed_at(FakeCluster().nodes)
    assert (
        str(NodeFaults(run([Entry("kill", "n1", 1, 1), outage], 80, cluster=FakeCluster(5, 1, lag_looks=9))))
        == "2 kills"
    )


def test_a_node_that_never_catches_up_is_still_reported():
    with pytest.raises(RecoveryError, match="60 s after the fault of n1 was undone"):
        run([Entry("kill", "n1", 1, 1)], cluster=FakeCluster(5, 1, lag_looks=10**6))


@pytest.mark.parametrize("step", ["kill", "restart"])
def test_a_step_that_hangs_ends_the_run(step):
    cluster = FakeCluster()
    setattr(cluster, step, lambda node, **options: asyncio.Event().wait())
    with pytest.raises(RecoveryError, match=f"{step} of n1 failed: did not finish within 120 s"):
        run([Entry("kill", "n1", 1, 1)], cluster=cluster)


def test_random_faults_keep_clear_of_the_timeline():
    history = run([Entry("kill", "n1", 10, 1)], 20, ["pause"])
    starts_s = [period.start_ns / 1e9 - SETUP_S for period in find_fault_periods(history) if period.kind != "kill"]
    assert min(starts_s) < 10 < max(starts_s) and not [start_s for start_s in starts_s if 5.1 < start_s < 10]


@pytest.mark.parametrize("seed", range(3))
def test_drawn_faults_leave_time_to_recover(seed):
    written = Entry("kill", "n1", 10, 5)
    drawn = list(draw_times([Entry("pause", "leader"), Entry("kill", "n2", for_s=1)], [written], 30, seed))
    assert {entry.label for entry in drawn} == {"pause:leader", "kill:n2"}
    for earlier, later in pairwise(sorted([written, *drawn], key=lambda entry: entry.at_s)):
        assert earlier.at_s + earlier.for_s + RECOVERY_S <= later.at_s + 0.01
