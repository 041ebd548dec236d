"""Programs that loop over a consumer of ITEMS. They use only the API of the last release.

    python loops.py ADDRESS PREFIX

runs each program with each service, and prints a JSON object with what became of the items.
"""

import asyncio
import json
import sys
import threading
from contextlib import suppress
from functools import partial
from itertools import cycle, islice
from multiprocessing.pool import ThreadPool
from queue import SimpleQueue

import anyio

from tenfold import Client, InvalidArgument, SyncClient

ITEMS = ["a", "b", "c", "d"]
SERVICES = ["queue", "fifo", "stream"]
IDLE_S = 1
PROGRAMS_AT_ONCE = 16


def value_of(item):
    return (item.body if hasattr(item, "body") else item.value).decode()


# Generators that contain a loop


def statement(consumer):
    for item in consumer:  # noqa: UP028 - `yield from` has its own generator.
        yield item


def delegation(consumer):
    yield from consumer


def expression(consumer):
    return (item for _, item in enumerate(consumer))


def calls_of_next(consumer):
    def take():
        return next(consumer, None)

    while item := take():
        yield item


def pipeline(consumer):
    return filter(None, statement(statement(consumer)))


def pairs(consumer):
    for item in consumer:
        yield item
        yield next(consumer, None)


async def async_statement(consumer):
    async for item in consumer:
        yield item


async def async_iterator(consumer):
    async for item in async_statement(aiter(consumer)):
        yield item


async def async_timeouts(consumer):
    items = aiter(consumer)
    while item := await asyncio.wait_for(anext(items, None), 60):
        yield item


# Ways to move a generator. Each makes sure that consecutive steps run in different threads or tasks.


def thread_pools(items, process):
    with ThreadPool(1) as one, ThreadPool(1) as other:
        pools = cycle([one, other])
        while item := next(pools).apply(next, (items, None)):
            process(item)


def pages(items, process):
    def read_page():
        for item in islice(items, 1):
            return item

    with ThreadPool(1) as one, ThreadPool(1) as other:
        pools = cycle([one, other])
        while item := next(pools).apply(read_page):
            process(item)


def main_then_thread(items, process):
    process(next(items))
    in_thread(process_all, items, process)


def statement_then_thread(items, process):
    for item in islice(items, 2):
        process(item)
    in_thread(process_all, items, process)


def new_threads(items, process):
    while item := in_thread(next, items, None):
        process(item)


def to_thread(items, process):
    async def main():
        while item := await asyncio.to_thread(next, items, None):
            process(item)

    asyncio.run(main())


def anyio_threads(items, process):
    async def main():
        others, is_over = [], threading.Event()
        try:
            while item := await anyio.to_thread.run_sync(next, items, None):
                process(item)
                # This call occupies the thread that has become idle.
                others.append(asyncio.create_task(anyio.to_thread.run_sync(is_over.wait)))
                await asyncio.sleep(0)
        finally:
            is_over.set()
            await asyncio.gather(*others)

    asyncio.run(main())


async def main_then_task(items, process):
    async def process_rest():
        async for item in items:
            process(item)

    process(await anext(items))
    await asyncio.create_task(process_rest())


async def new_tasks(items, process):
    async def take():
        return await anext(items, None)

    while item := await asyncio.create_task(take()):
        process(item)


def process_all(items, process):
    for item in items:
        process(item)


def in_thread(function, *arguments):
    """Call a function in a thread that has ended when this returns."""
    pool = ThreadPool(1)
    try:
        return pool.apply(function, arguments)
    finally:
        pool.close()
        pool.join()


def moved(create_items, move):
    return lambda consumer, process: move(create_items(consumer), process)


# Concurrent workers. The first takes an item and fails, but only after the second has asked for more.


def two_workers(work, process, second_work=None):
    has_item, may_fail = SimpleQueue(), threading.Event()

    def fail(_):
        has_item.put(None)
        may_fail.wait()
        raise ZeroDivisionError

    def work_and_fail():
        with suppress(ZeroDivisionError):
            work(fail)

    first = threading.Thread(target=work_and_fail)
    first.start()
    has_item.get()
    with suppress(InvalidArgument):  # A stream refuses the second worker.
        (second_work or work)(process)
    may_fail.set()
    first.join()


def workers_with_statements(consumer, process):
    two_workers(partial(process_all, consumer), process)


def workers_with_own_generators(consumer, process):
    two_workers(lambda process: process_all(calls_of_next(consumer), process), process)


def workers_with_one_generator(consumer, process):
    two_workers(partial(process_all, statement(consumer)), process)


def workers_with_one_iterator(consumer, process):
    def work(process):
        while item := next(items, None):
            process(item)

    items = iter(consumer)
    two_workers(work, process)


def workers_with_short_generators(consumer, process):
    def work(process):
        while item := next(next(consumer, None) for _ in range(1)):  # The next generator may get the same address.
            process(item)

    two_workers(work, process)


def moved_beside_a_worker(move, consumer, process):
    two_workers(partial(process_all, consumer), process, partial(move, statement(consumer)))


# Other loops


def retry_after_a_move(consumer, process):
    def fail_at_second(item):
        if value_of(item) == ITEMS[1]:
            raise ZeroDivisionError
        process(item)

    with suppress(ZeroDivisionError):
        thread_pools(statement(consumer), fail_at_second)
    process_all(consumer, process)


def drain_in_a_dropped_generator(consumer, process):
    def take_one():
        try:
            yield next(consumer)
        finally:
            process_all(consumer, process)

    items = take_one()
    process(next(items))
    del items


BLOCKING = {
    "statement, ThreadPool": moved(statement, thread_pools),
    "statement, anyio": moved(statement, anyio_threads),
    "statement, to_thread": moved(statement, to_thread),
    "statement, new threads": moved(statement, new_threads),
    "statement, handed to a thread": moved(statement, main_then_thread),
    "statement, handed over after a for": moved(statement, statement_then_thread),
    "statement, read in pages": moved(statement, pages),
    "yield from, ThreadPool": moved(delegation, thread_pools),
    "expression, anyio": moved(expression, anyio_threads),
    "calls of next, ThreadPool": moved(calls_of_next, thread_pools),
    "pipeline, ThreadPool": moved(pipeline, thread_pools),
    "next in the body, ThreadPool": moved(pairs, thread_pools),
    "no generator, to_thread": to_thread,
    "retry after a move": retry_after_a_move,
    "drain in a dropped generator": drain_in_a_dropped_generator,
    "workers with statements": workers_with_statements,
    "workers with own generators": workers_with_own_generators,
    "workers with one generator": workers_with_one_generator,
    "workers with one iterator": workers_with_one_iterator,
    "workers with short generators": workers_with_short_generators,
    "beside a worker, ThreadPool": partial(moved_beside_a_worker, thread_pools),
    "beside a worker, new threads": partial(moved_beside_a_worker, new_threads),
}
ASYNCHRONOUS = {
    "async statement, handed to a task": moved(async_statement, main_then_task),
    "async iterator, handed to a task": moved(async_iterator, main_then_task),
    "async timeouts, handed to a task": moved(async_timeouts, main_then_task),
    "no generator, new tasks": moved(aiter, new_tasks),
}


def fill(client, service, name):
    if service == "stream":
        client.stream.create(name, partitions=1)
    else:
        client.queue.create(name, fifo=service == "fifo")
    for item in ITEMS:
        if service == "stream":
            client.stream.produce(name, item)
        else:
            client.queue.send(name, item, **({"group": "g", "dedup_id": item} if service == "fifo" else {}))


def consume(client, service, name):
    if service == "stream":
        return client.stream.consume(name, group="group", idle=IDLE_S)
    return client.queue.consume(name, idle=IDLE_S)


def run(address, program, service, name):
    """Return the items that a program has processed, those that are left for the next one, and its error."""

    def process(item):
        result["processed"].append(value_of(item))

    async def run_asynchronously():
        async with Client([address]) as client:
            await ASYNCHRONOUS[program](consume(client, service, name), process)

    result = {"processed": [], "error": None}
    with SyncClient([address]) as admin:
        fill(admin, service, name)
        try:
            if program in ASYNCHRONOUS:
                asyncio.run(run_asynchronously())
            else:
                with SyncClient([address]) as client:
                    BLOCKING[program](consume(client, service, name), process)
        except InvalidArgument as error:
            result["error"] = str(error)
        return result | {"left": [value_of(item) for item in consume(admin, service, name)]}


def main(address, prefix):
    cases = [(program, service) for program in BLOCKING | ASYNCHRONOUS for service in SERVICES]
    # The threads of an executor would count as calls that end, unlike those of an ordinary program.
    with ThreadPool(PROGRAMS_AT_ONCE) as pool:
        results = pool.starmap(run, [(address, *case, f"{prefix}-{number}") for number, case in enumerate(cases)], 1)
    print(json.dumps({": ".join(case): result for case, result in zip(cases, results, strict=True)}))


if __name__ == "__main__":
    main(*sys.argv[1:])
