"""Every call keeps its deadline, takes effect at most once, and reports its outcome truthfully."""

import asyncio
from itertools import count

import pytest

from tenfold import Code, InvalidArgument, NotFound, TenfoldError
from tests.client.contract.programs import AsyncProgram, BlockingProgram
from tests.client.contract.rows import Call
from tests.client.contract.table import QUICK, ROWS, SERVICES, filled_name, rows
from tests.client.contract.world import NODE
from tests.refused import refused

DEADLINE_S = 2
MARGIN_S = 0.5
CLOSE_S = 3
"""How much longer than the client's deadline `close` may take."""
SETTLE_S = 0.1
"""Requests that were on their way have been applied after this time."""

BLOCKING_IN_CI = {"kv.increment", "lock.hold", "stream.produce", "blob.put", "blob.open", "cache.load"}
"""One plain wrapper, and the methods whose blocking version has logic of its own."""


def sweep(blocking_in_ci=()):
    """Run a costly test with every call. Both clients share most code, so the other blocking calls are extended."""
    cases = []
    for row in ROWS:
        if isinstance(row, Call):
            marks = [] if str(row) in QUICK else [pytest.mark.long]
            cases.append(pytest.param(AsyncProgram, row, id=f"async-{row}", marks=marks))
            marks = marks if row.method in blocking_in_ci else [pytest.mark.extended]
            cases.append(pytest.param(BlockingProgram, row, id=f"blocking-{row}", marks=marks))
    return pytest.mark.parametrize(("world", "row"), cases, indirect=["world"])


class Trial:
    """One call of a row, with a new client and its own data."""

    @classmethod
    async def prepare(cls, world, row, **client_options):
        trial = cls()
        trial.world, trial.row = world, row
        trial.name = await filled_name(world, row)
        trial.program = await world.program(**client_options)
        trial.call = await row.prepare(world, trial.program, trial.name)
        return trial

    async def error(self, **options):
        """Make the call, and return its error or None."""
        try:
            await self.call(**options)
        except (TenfoldError, InterruptedError) as error:
            return error
        return None

    async def state(self):
        await self.world.advance_time(SETTLE_S)
        return await SERVICES[self.row.service].state(self.world.admin, self.name)


async def undisturbed_states(world, row):
    """Return the states before and after a call."""
    trial = await Trial.prepare(world, row)
    before = await trial.state()
    await trial.call()
    after = await trial.state()
    assert (before != after) == row.writes
    return before, after


async def disturbed_trials(world, row, disturb, **options):
    """Run a trial for each moment of the call, and yield it with its error, once its outcome is checked.

    `disturb` gets the program at that moment, and may return a coroutine that finishes the disturbance.
    """
    before, after = await undisturbed_states(world, row)
    for moment in count():
        trial = await Trial.prepare(world, row)
        rest = []

        def begin(program=trial.program, rest=rest):
            if work := disturb(program):
                rest.append(asyncio.create_task(work))

        trial.program.at_moment(moment, begin)
        began_at = world.loop.time()
        error = await trial.error(**options)
        trial.elapsed_s = world.loop.time() - began_at
        if not trial.program.has_interfered():
            assert moment > 0 and error is None
            return
        await asyncio.gather(*rest)
        if row.writes and row.is_atomic:
            assert await trial.state() in possible_states(row, error, before, after), (moment, error)
        yield trial, error
        await trial.program.close()


def possible_states(row, error, before, after):
    if error is None and row.reports_errors:
        return [after]
    return [before] if isinstance(error, TenfoldError) and error.definite else [before, after]


@sweep(BLOCKING_IN_CI)
async def test_a_cancellation_at_any_moment_leaves_the_client_working(world, row):
    async for trial, error in disturbed_trials(world, row, lambda program: program.interrupt()):
        assert not isinstance(error, TenfoldError)
        again = await row.prepare(world, trial.program, await filled_name(world, row))
        await again()


@sweep(BLOCKING_IN_CI)
async def test_closing_at_any_moment_ends_the_call_and_refuses_the_next(world, row):
    async for trial, error in disturbed_trials(world, row, lambda program: program.close()):
        assert not isinstance(error, InterruptedError)
        assert trial.elapsed_s < row.wait_s + MARGIN_S
        assert await trial.error() or not row.reports_errors or row.acts_once


@sweep()
async def test_a_call_whose_reply_is_lost_takes_effect_once(world, row):
    def lose_reply(program):
        world.drop_replies()
        return recover_after(world, SETTLE_S)

    async for _, error in disturbed_trials(world, row, lose_reply):
        assert error is None or (not row.is_retried and not error.definite)


@sweep()
async def test_the_deadline_holds_if_the_cluster_falls_silent_at_any_moment(world, row):
    limit_s = DEADLINE_S + row.wait_s + MARGIN_S

    def fall_silent(program):
        world.drop_replies()
        return recover_after(world, limit_s)

    async for trial, _ in disturbed_trials(world, row, fall_silent, deadline_s=DEADLINE_S):
        assert trial.elapsed_s < limit_s


async def recover_after(world, seconds):
    await world.advance_time(seconds)
    await world.recover()


@sweep(BLOCKING_IN_CI)
async def test_a_backlog_on_a_dead_cluster_fails_within_one_deadline_and_the_client_closes(world, row):
    trial = await Trial.prepare(world, row, deadline_s=DEADLINE_S)
    await world.crash(NODE)
    backlog = 3 if trial.program.is_blocking else 100
    async with asyncio.timeout(DEADLINE_S + row.wait_s + MARGIN_S):
        errors = await asyncio.gather(*(trial.error() for _ in range(backlog)))
    assert (any(errors) if row.acts_once else all(errors)) or not row.reports_errors
    async with asyncio.timeout(DEADLINE_S + CLOSE_S):
        await trial.program.close()


@sweep(BLOCKING_IN_CI)
async def test_a_call_has_the_same_effect_after_a_reset(world, row):
    trial = await Trial.prepare(world, row)
    await trial.call()
    after = await trial.state()
    await world.reset()
    await SERVICES[row.service].fill(world.admin, trial.name)
    again = await row.prepare(world, trial.program, trial.name)
    await again()
    assert await trial.state() == after


@rows(Call)
async def test_bad_arguments_change_nothing(world, row):
    trial = await Trial.prepare(world, row)
    before = await trial.state()
    with pytest.raises(InvalidArgument, match=r"^deadline_s: "):
        await trial.call(deadline_s="soon")
    assert await trial.state() == before
    if row.needs_data:
        on_missing_data = await row.prepare(world, trial.program, world.new_name())
        with pytest.raises(NotFound, check=lambda error: error.code is Code.CONDITION_FAILED):
            await on_missing_data()


@rows(Call, lambda row: row.wait_s and row.variant == "waiting")
async def test_a_requested_wait_comes_on_top_of_the_deadline_until_the_client_closes(world, row):
    trial = await Trial.prepare(world, row)
    began_at = world.loop.time()
    assert not await trial.call(deadline_s=row.wait_s / 4)
    assert world.loop.time() - began_at == pytest.approx(row.wait_s, abs=MARGIN_S)
    waiting = asyncio.create_task(trial.error())
    await world.advance_time(SETTLE_S)
    async with asyncio.timeout(MARGIN_S):
        await trial.program.close()
        assert (await waiting).code is Code.SHUTTING_DOWN


@pytest.mark.parametrize(
    ("service", "setting", "describe"),
    [("queue", {"delay": 5}, "state"), ("stream", {"partitions": 2}, "list"), ("blob", {"versions": True}, "settings")],
)
async def test_exist_ok(world, service, setting, describe):
    program = await world.program()
    create = getattr(program.client, service).create
    describe = getattr(getattr(world.admin, service), describe)
    await program.call(create, "name", exist_ok=True, **setting)
    created = await describe("name")
    await program.call(create, "name", exist_ok=True)
    with refused(Code.ALREADY_EXISTS):
        await program.call(create, "name", exist_ok=False)
    assert await describe("name") == created
