"""The rules that journeys apply to a call, each with an outcome that passes and the nearest one that does not."""

import asyncio
import io
from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.selftest.history import Recorder, make_header, parse_history
from tenfold.chaos.selftest.scenarios.call import Call
from tenfold.chaos.selftest.scenarios.disconnections import PATIENCE_ANSWERS
from tenfold.chaos.selftest.scenarios.findings import check_scenario
from tenfold.chaos.selftest.scenarios.journey import Course, Journey
from tenfold.chaos.selftest.scenarios.ledger import Ledger, Receipts
from tenfold.chaos.selftest.scenarios.runner import ScenarioRunner
from tenfold.chaos.selftest.scenarios.scenario import Violated, journeys
from tenfold.chaos.selftest.services.stream.journeys import LONG_CALLS
from tenfold.chaos.selftest.tap.connections import Link
from tenfold.cluster.errors import Code, TenfoldError
from tests.chaos.selftest.scenarios.stages import mock_stage


class Stream:
    async def follow(self, topic, *, error=None):
        if error:
            raise TenfoldError(error)


FOLLOW = Call(Stream().follow, "clicks")


def now_ns():
    return int(asyncio.get_running_loop().time() * 1e9)


def new_journey():
    return Journey(Course(mock_stage(recorder=MagicMock(now_ns=now_ns)), MagicMock(quiet=False)), "follow", "journey")


def expecting(problem):
    return pytest.raises(Violated, match=problem) if problem else nullcontext()


@pytest.mark.parametrize(
    ("error_of_second", "received", "problem"),
    [
        (None, "012", ""),
        (None, "02", r"`client.stream.follow\('clicks'\)` skipped 1 acknowledged record: it gave b'a-2' when b'a-1'"),
        (None, "011", "twice"),
        (None, "07", "nobody had written"),
        (Code.UNKNOWN_OUTCOME, "02", ""),
        (Code.UNKNOWN_OUTCOME, "021", ""),
        (Code.DEADLINE_PASSED, "02", ""),
        (Code.DEADLINE_PASSED, "012", "definite error DEADLINE_PASSED"),
    ],
)
async def test_a_consumer_gets_the_acknowledged_items_in_order(error_of_second, received, problem):
    ledger = Ledger(new_journey(), "record")
    for error in (None, error_of_second, None):
        await ledger.write(Call(Stream().follow, "clicks", error=error), [ledger.new_item("a")])
    receipts = Receipts(ledger, FOLLOW)
    with expecting(problem):
        for position in received:
            receipts.add(f"a-{position}".encode())
        await receipts.complete()


@pytest.mark.parametrize(
    ("error", "elapsed_s", "problem"),
    [
        (TenfoldError(Code.NOT_LEADER), 10, ""),
        (TenfoldError(Code.NOT_LEADER), 1, "instead of retrying until its deadline"),
        (TenfoldError(Code.CONDITION_FAILED), 10, "no outage explains"),
        (KeyError("n1"), 10, "no outage explains"),
    ],
)
async def test_a_call_may_only_report_an_outage_at_its_deadline(error, elapsed_s, problem):
    journey = new_journey()
    journey.now_ns = lambda: 0
    with expecting(problem), journey.attempting(FOLLOW, retries_for_s=10):
        journey.now_ns = lambda: elapsed_s * 10**9
        raise error


@pytest.mark.parametrize(("opened_s", "problem"), [(0, ""), (9, "after 1.00 s, instead of retrying")])
async def test_a_prefetched_page_may_fail_at_once_if_its_iterator_had_time_to_retry(opened_s, problem):
    journey = new_journey()
    journey.now_ns = lambda: 10 * 10**9
    with expecting(problem), journey.attempting(FOLLOW, retries_for_s=10, opened_ns=opened_s * 10**9):
        raise TenfoldError(Code.NOT_LEADER)


@pytest.mark.parametrize(("error", "result"), [(None, "violated"), (Code.DEADLINE_PASSED, "undecided")])
async def test_a_call_that_hangs_is_a_violation_only_if_the_cluster_answers(error, result):
    async def hang(journey):
        await journey.begin()
        with journey.attempting(FOLLOW):
            await asyncio.Event().wait()

    assert await result_of(hang, error=error) == result


@pytest.mark.parametrize(("last_backlog", "result"), [(0, "held"), (1, "violated")])
async def test_a_slow_consumer_is_stuck_only_once_its_backlog_stops_shrinking(last_backlog, result):
    backlogs = iter(range(PATIENCE_ANSWERS + 10, 0, -1))

    async def find_backlog():
        backlog = next(backlogs, last_backlog)
        return FOLLOW.violated(f"never gave {backlog} records", 0) if backlog else None

    async def catch_up(journey):
        await journey.begin()
        await journey.eventually(find_backlog)
        journey.checked[FOLLOW.name] += 1

    assert await result_of(catch_up) == result


@pytest.mark.parametrize(("is_healed", "result"), [(True, "held"), (False, "undecided")])
async def test_a_run_that_is_cut_short_does_not_hold_on_its_finished_journeys(is_healed, result):
    async def end_early(journey):
        journey.checked[FOLLOW.name] += 1

    async def last_until_healed(journey):
        await journey.begin()
        for _ in journey.rounds():
            await journey.pause()

    assert await result_of(end_early, last_until_healed, is_healed=is_healed) == result


async def result_of(*programs, error=None, is_healed=True):
    """Run journeys on a cluster that answers every write, or fails it with `error`."""

    async def put(*_, **__):
        await Stream().follow("", error=error)

    client = AsyncMock()
    client._router.shard_of = lambda key: 1
    client.kv.put = put
    file = io.BytesIO()
    recorder = Recorder(file, make_header(1, {}, {}), now_ns, buffered=False)
    scenarios = journeys(LONG_CALLS, *programs)
    runner = ScenarioRunner(mock_stage(client, recorder), scenarios)
    await runner.open()
    runner.stop()
    await runner.run()
    await (runner.read_back() if is_healed else runner.read_back_unhealed())
    await runner.close()
    return check_scenario(parse_history(file.getvalue().split(b"\n")), scenarios[0]).row.result


def test_a_violation_names_the_disconnection_in_which_its_call_began():
    link = Link(MagicMock(side_effect=[10, 20, 30]))
    for change in (link.cut, link.restore, link.restore, link.cut):
        change()
    assert [link.cuts_since(time_ns) for time_ns in (15, 25, 35)] == [[10, 30], [30], [30]]
