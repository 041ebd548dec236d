"""A loop that never fails gets each item of a consumer once, or an error. A loop that fails loses no item."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice

import pytest

from tenfold import InvalidArgument
from tenfold.client.core.iteration import UNEXPLAINED_ENDINGS_MAX
from tests.client.contract.programs import AsyncProgram, BlockingProgram
from tests.client.contract.recipes import COMPLETE, ITEMS, STATEMENTS, STOPPING_EARLY, plain, value_of

pytestmark = pytest.mark.long
blocking = pytest.mark.parametrize("world", [BlockingProgram], ids=["blocking"], indirect=True)
asynchronous = pytest.mark.parametrize("world", [AsyncProgram], ids=["async"], indirect=True)


@pytest.fixture(params=["queue", "stream"])
def service(request):
    return request.param


def each(recipes):
    return pytest.mark.parametrize("recipe", recipes, ids=lambda recipe: recipe.__name__)


class Run:
    """A program with a consumer of ITEMS. `seen` has the values that it has processed."""

    @classmethod
    async def start(cls, world, service):
        run = cls()
        run.world, run.service, run.seen = world, service, []
        if service == "stream":
            await world.admin.stream.create("items", partitions=1)
        for item in ITEMS:
            await (world.admin.queue.send if service == "queue" else world.admin.stream.produce)("items", item)
        run.program = await world.program()
        run.consumer = await run.program.create(run.consume, run.program.client)
        return run

    def consume(self, client):
        if self.service == "queue":
            return client.queue.consume("items", idle=2)
        return client.stream.consume("items", group="group", idle=2)

    def process(self, *items):
        self.seen += [value_of(item) for item in items if item is not None]

    def fail_at_second(self, item):
        if value_of(item) == ITEMS[1]:
            raise ZeroDivisionError
        self.process(item)

    async def process_rest(self):
        await self.program.loop(self.consumer, self.process)

    async def unacknowledged(self):
        await self.program.close()
        return [value_of(item) async for item in self.consume(self.world.admin)]


@blocking
@each(COMPLETE)
async def test_a_recipe_gets_each_item_once(world, service, recipe):
    run = await Run.start(world, service)
    await run.program.call(recipe, run.consumer, run.process)
    assert (run.seen, await run.unacknowledged()) == (ITEMS, [])


@blocking
@pytest.mark.parametrize("source", [lambda consumer: consumer, iter], ids=["consumer", "iterator"])
@each(STOPPING_EARLY)
async def test_after_a_recipe_that_stops_early_the_next_one_raises(world, service, recipe, source):
    run = await Run.start(world, service)
    items = source(run.consumer)
    await run.program.call(recipe, items, run.process)
    with pytest.raises(InvalidArgument, match="cannot tell whether its last item was processed"):
        await run.program.call(recipe, items, run.process)
    assert (run.seen, sorted(await run.unacknowledged())) == (ITEMS[:2], ITEMS[1:])


@blocking
async def test_a_nested_loop_raises(world, service):
    def nest(consumer):
        for item in consumer:
            run.process(item, *islice(consumer, 1))

    run = await Run.start(world, service)
    with pytest.raises(InvalidArgument, match="cannot tell"):
        await run.program.call(nest, run.consumer)
    assert sorted(await run.unacknowledged()) == ITEMS


@blocking
@pytest.mark.parametrize("source", [lambda consumer: consumer, iter], ids=["consumer", "iterator"])
@each(STATEMENTS)
async def test_after_a_failed_statement_the_next_loop_gets_its_item(world, service, recipe, source):
    def fail_and_retry(items):
        with suppress(ZeroDivisionError):
            recipe(items, run.fail_at_second)
        plain(items, run.process)

    run = await Run.start(world, service)
    await run.program.call(fail_and_retry, source(run.consumer))
    assert (sorted(run.seen), await run.unacknowledged()) == (ITEMS, [])


@blocking
@pytest.mark.parametrize("is_kept", [False, True])
async def test_after_a_failure_inside_a_wrapper_one_loop_raises_and_the_next_gets_the_item(world, service, is_kept):
    def fail(items):
        kept = map(run.fail_at_second, items) if is_kept else None
        with suppress(ZeroDivisionError):
            list(kept or map(run.fail_at_second, items))
        return kept

    run = await Run.start(world, service)
    _kept = await run.program.call(fail, run.consumer)
    with pytest.raises(InvalidArgument, match="cannot tell"):
        await run.process_rest()
    await run.process_rest()
    assert (sorted(run.seen), await run.unacknowledged()) == (ITEMS, [])


@blocking
@pytest.mark.parametrize("keeps_errors", [False, True])
async def test_a_retry_gets_the_item_although_the_failed_wrapper_still_exists(world, service, keeps_errors):
    def work():
        errors = []
        for process in (run.fail_at_second, run.process):
            numbered = enumerate(run.consumer)
            try:
                for _, item in numbered:
                    process(item)
            except ZeroDivisionError as error:
                errors.append((error, numbered) if keeps_errors else None)

    run = await Run.start(world, service)
    await run.program.call(work)
    assert (sorted(run.seen), await run.unacknowledged()) == (ITEMS, [])


@blocking
async def test_loops_that_keep_ending_without_a_visible_reason_or_progress_raise(world, service):
    def work():
        for _ in range(2 * UNEXPLAINED_ENDINGS_MAX):
            numbered = zip(range(1), run.consumer, strict=False)
            for _, item in numbered:
                run.process(item)

    run = await Run.start(world, service)
    with pytest.raises(InvalidArgument, match="in a row ended without asking for a second item"):
        await run.program.call(work)
    assert (len(run.seen), sorted(await run.unacknowledged())) == (UNEXPLAINED_ENDINGS_MAX, ITEMS)


@blocking
@pytest.mark.parametrize("take", [next, lambda batches: list(islice(batches, 1))], ids=["next", "islice"])
@pytest.mark.parametrize("service", ["stream"])  # A queue's consumer has no batches.
async def test_after_taking_one_batch_from_a_new_iterator_the_next_one_raises(world, service, take):
    def work():
        next(run.consumer.batches(2)) if take is next else take(run.consumer.batches(2))

    run = await Run.start(world, service)
    await run.program.call(work)
    with pytest.raises(InvalidArgument, match="cannot tell"):
        await run.program.call(work)
    assert await run.unacknowledged() == ITEMS


@asynchronous
async def test_after_an_asynchronous_generator_that_returns_the_next_loop_raises(world, service):
    async def take_one():
        async for item in run.consumer:
            yield item
            return

    run = await Run.start(world, service)
    await run.program.loop(take_one(), run.process)
    with pytest.raises(InvalidArgument, match="cannot tell"):
        await run.program.loop(take_one(), run.process)


# Threads and tasks


async def run_two_workers(run, work):
    return await asyncio.gather(run.program.call(work), run.program.call(work), return_exceptions=True)


@blocking
async def test_two_threads_share_a_queue_and_one_is_refused_a_stream(world, service):
    threads = set()
    has_failed = []

    def work():
        for item in run.consumer:
            threads.add(threading.current_thread())
            run.program.client.queue.receive("nothing", wait=0.2)  # The other thread asks meanwhile.
            if service == "queue" and value_of(item) == ITEMS[3] and not has_failed:
                has_failed.append(item)
                return
            run.process(item)

    run = await Run.start(world, service)
    await world.admin.queue.create("nothing")
    errors = [str(error) for error in await run_two_workers(run, work) if error]
    assert (sorted(run.seen), await run.unacknowledged()) == (ITEMS, [])
    if service == "queue":
        assert (len(threads), errors) == (2, [])
    else:
        assert errors == ["consumer: another thread or task is looping over it; give each its own consumer"]


def pause(run, seconds):
    run.program.client.queue.receive("nothing", wait=seconds)


@blocking
@pytest.mark.parametrize("form", ["next", "shared wrapper", "next in a loop"])
async def test_a_thread_does_not_acknowledge_the_item_of_another(world, service, form):
    def work(process):
        if form == "next":
            while item := next(run.consumer, None):
                process(item)
        elif form == "shared wrapper":
            for _, item in shared:
                process(item)
        else:
            for item in run.consumer:
                process(item)
                process(next(run.consumer, None))

    def fail(_):
        has_item.set()
        pause(run, 1)
        raise ZeroDivisionError

    run = await Run.start(world, service)
    await world.admin.queue.create("nothing")
    shared, has_item = enumerate(run.consumer), threading.Event()
    failing = asyncio.ensure_future(run.program.call(work, fail))
    while not has_item.is_set():
        await world.advance_time(0.1)
    errors = await asyncio.gather(failing, run.program.call(work, run.process), return_exceptions=True)
    assert [type(error) for error in errors if error] == [ZeroDivisionError] + [InvalidArgument] * (service == "stream")
    assert sorted(run.seen + await run.unacknowledged()) == ITEMS


@blocking
@pytest.mark.parametrize("service", ["queue"])  # Threads cannot share a stream's consumer.
async def test_a_retry_gets_the_item_after_another_thread_has_gone_idle(world, service):
    def fail_late(_):
        pause(run, 10)
        raise ZeroDivisionError

    run = await Run.start(world, service)
    await world.admin.queue.create("nothing")
    first = asyncio.ensure_future(
        run.program.call(plain, run.consumer, lambda item: run.process(item) or pause(run, 1))
    )
    while not run.seen:
        await world.advance_time(0.1)
    with pytest.raises(ZeroDivisionError):
        await run.program.call(plain, run.consumer, fail_late)
    assert first.done()
    await run.process_rest()
    assert (sorted(run.seen), await run.unacknowledged()) == (ITEMS, [])


@blocking
@pytest.mark.parametrize("take", [next, lambda *arguments: next(*arguments)], ids=["next", "function"])
async def test_calls_in_the_threads_of_pools_continue_each_other(world, service, take):
    def work():
        # The event loop takes turns with this thread, which waits exactly while a pool's thread does.
        with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
            for pool in [one, other] * 4:
                run.process(pool.submit(take, run.consumer, None).result())

    run = await Run.start(world, service)
    await run.program.call(work)
    assert (run.seen, await run.unacknowledged()) == (ITEMS, [])


@asynchronous
async def test_anext_belongs_to_the_task_that_calls_it(world, service):
    async def take():
        return await asyncio.wait_for(anext(items), 10)

    run = await Run.start(world, service)
    items = aiter(run.consumer)
    run.process(await anext(items), await take(), await anext(items), await take())
    with pytest.raises(InvalidArgument, match="another thread or task"):
        await asyncio.create_task(take())
    assert (run.seen, sorted(await run.unacknowledged())) == (ITEMS[:4], ITEMS[3:])


@blocking
async def test_closing_a_consumer_ends_the_loops_of_all_threads(world, service):
    run = await Run.start(world, service)
    workers = asyncio.ensure_future(run_two_workers(run, lambda: plain(run.consumer, run.process)))
    while len(run.seen) < len(ITEMS):
        await world.advance_time(0.1)
    async with asyncio.timeout(0.5):
        await run.program.call(run.consumer.close)
        await workers


@asynchronous
async def test_of_two_tasks_on_one_iterator_one_is_refused(world, service):
    async def work(delay_s):
        await world.advance_time(delay_s)
        async for item in items:
            run.process(item)
            assert len(run.seen) <= len(ITEMS)
            await world.advance_time(1)

    run = await Run.start(world, service)
    items = aiter(run.consumer)
    first, second = await asyncio.gather(work(0), work(2.5), return_exceptions=True)
    assert first is None and "another thread or task" in str(second)
    assert (run.seen, await run.unacknowledged()) == (ITEMS, [])


@asynchronous
async def test_an_asynchronous_zip_gets_each_item_once(world, service):
    run = await Run.start(world, service)
    items = aiter(run.consumer)
    for iterator in [aiter(items), aiter(items)] * len(ITEMS):
        run.process(await anext(iterator, None))
    assert (run.seen, await run.unacknowledged()) == (ITEMS, [])


@asynchronous
@pytest.mark.parametrize("source", [lambda consumer: consumer, aiter], ids=["consumer", "iterator"])
async def test_a_second_anext_of_aiter_raises(world, service, source):
    run = await Run.start(world, service)
    items = source(run.consumer)
    await anext(aiter(items))
    with pytest.raises(InvalidArgument, match="cannot tell"):
        await anext(aiter(items))
    assert sorted(await run.unacknowledged()) == ITEMS


@asynchronous
async def test_after_a_failed_loop_over_a_proxy_the_next_loop_gets_its_item(world, service):
    class Proxy:
        def __aiter__(self):
            return aiter(items)

    run = await Run.start(world, service)
    items = aiter(run.consumer)
    with suppress(ZeroDivisionError):
        await run.program.loop(Proxy(), run.fail_at_second)
    await run.program.loop(Proxy(), run.process)
    assert sorted(run.seen) == ITEMS
