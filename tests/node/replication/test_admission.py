"""Reads wait for a seat, run in time slices, and end when their callers have left."""

import asyncio

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.replication import admission as limits
from tenfold.node.replication.admission import Admission
from tenfold.node.replication.slices import SLICE_S, TimeSlices
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time


class Node:
    """Admission on a clock that `computed_s` advances. Its process is always busy, or else never."""

    def __init__(self, is_busy=True):
        self.computed_s = 0.0
        self.admission = Admission(TimeSlices(self.now), self.now, lambda: self.now() if is_busy else 0.0)
        self.started, self.ended, self.departed = [], [], set()

    def now(self):
        return asyncio.get_running_loop().time() + self.computed_s

    def start(self, caller, work, operation="Scan"):
        async def read():
            self.started.append(caller)
            try:
                return await work()
            finally:
                self.ended.append(caller)

        return asyncio.ensure_future(self.admission.run("toy", operation, read, lambda: caller in self.departed))

    def burst(self, count, work):
        return [self.start(caller, work) for caller in range(count)]

    @property
    def running(self):
        return len(self.started) - len(self.ended)


async def answer_after(seconds):
    await advance_time(seconds)
    return "page"


def forever():
    return asyncio.Event().wait()


async def cancel(tasks):
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_burst_runs_in_order_of_arrival_and_never_all_at_once():
    node = Node()
    reads = node.burst(100, lambda: answer_after(0.01))
    await advance_time(0.005)
    assert node.running == limits.SEATS_AT_START
    assert node.admission.counters()["requests_waiting"] == 100 - limits.SEATS_AT_START
    assert await asyncio.gather(*reads) == ["page"] * 100
    assert node.started == list(range(100))


async def test_answers_that_arrive_together_are_built_in_separate_iterations_of_the_loop():
    node = Node()
    answered = asyncio.Event()

    async def scan():
        await answered.wait()
        node.computed_s += 2 * SLICE_S

    reads = node.burst(limits.SEATS_AT_START, scan)
    await advance_time(0.01)
    answered.set()
    while len(node.ended) < len(reads):
        before = len(node.ended)
        await asyncio.sleep(0)
        assert len(node.ended) - before <= 1


async def test_another_operation_does_not_wait_behind_a_burst():
    node = Node()
    scans = node.burst(100, forever)
    assert await asyncio.wait_for(node.start("bystander", lambda: answer_after(0), "Get"), 0.001) == "page"
    await cancel(scans)


async def test_a_read_ends_when_its_caller_has_left_whether_it_runs_or_waits():
    node = Node()
    reads = node.burst(100, forever)
    await advance_time(0.01)
    node.departed |= {0, 99}
    await advance_time(limits.SWEEP_S)
    assert [caller for caller, read in enumerate(reads) if read.done()] == [0, 99]
    assert {reads[0].exception().code, reads[99].exception().code} == {Code.OVERLOADED}
    assert node.ended == [0] and 99 not in node.started
    assert node.admission.counters()["requests_abandoned"] == 2
    await cancel(reads)


async def test_work_whose_turn_comes_as_its_caller_leaves_is_refused_without_starting():
    node = Node()
    first = node.start("first", forever)
    await advance_time(0)
    turn = asyncio.get_running_loop().create_future()
    node.admission.slices.turn = lambda: turn

    def give_turn_and_leave():
        turn.set_result(None)
        return True

    with pytest.raises(TenfoldError) as refusal:
        await node.admission.run("toy", "Scan", lambda: node.started.append("write") or forever(), give_turn_and_leave)
    assert refusal.value.definite and node.started == ["first"]
    await cancel([first])


async def test_once_a_caller_has_given_up_the_newest_read_goes_first():
    node = Node()
    reads = node.burst(100, lambda: answer_after(0.1))
    await advance_time(0.01)
    reads[50].cancel()
    await asyncio.gather(*reads, return_exceptions=True)
    assert node.started[limits.SEATS_AT_START] == 99


async def test_a_full_queue_and_a_long_wait_are_refused_with_their_limits(monkeypatch):
    monkeypatch.setattr(limits, "WAITING_MAX", 100)
    node = Node()
    *reads, excess = node.burst(limits.SEATS_AT_START + 101, forever)
    with pytest.raises(TenfoldError, match=r"toy Scan: .* 100 others are waiting") as refusal:
        await excess
    assert refusal.value.code is Code.OVERLOADED
    with pytest.raises(TenfoldError, match="it has waited for 10 s"):
        await reads[50]
    assert 50 not in node.started
    await cancel(reads)


@pytest.mark.parametrize("is_busy", [True, False])
async def test_slow_reads_cost_seats_only_if_the_process_is_busy(is_busy):
    node = Node(is_busy)
    reads = node.burst(200, lambda: answer_after(2 * limits.SLOW_S))
    await advance_time(1.9)
    assert node.running == limits.SEATS_MIN if is_busy else len(node.started) == 200
    await cancel(reads)


@pytest.mark.parametrize(("is_busy", "delay_s_max"), [(True, limits.SEAT_S_MAX + 0.1), (False, 0.4)])
async def test_reads_that_wait_for_an_election_make_room_for_others(is_busy, delay_s_max):
    node = Node(is_busy)
    stuck = node.burst(limits.SEATS_AT_START, forever)
    await asyncio.wait_for(node.start("other shard", lambda: asyncio.sleep(0)), delay_s_max)
    assert not any(read.done() for read in stuck)
    await cancel(stuck)


async def test_a_reads_own_timeout_and_errors_pass_through_and_free_its_seat():
    node = Node()

    async def time_out():
        async with asyncio.timeout(0.01):
            await forever()

    errors = await asyncio.wait_for(asyncio.gather(*node.burst(20, time_out), return_exceptions=True), 0.04)
    assert {type(error) for error in errors} == {TimeoutError}
