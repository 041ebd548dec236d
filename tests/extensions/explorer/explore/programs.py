"""Programs for `world.py`, each with a bug if it is `naive`. All their names and numbers come from `Terms`."""

import asyncio
from contextlib import nullcontext, suppress
from dataclasses import dataclass

from tenfold.client.dump import Record
from tests.extensions.explorer.explore.world import Program


@dataclass(frozen=True)
class Terms:
    first: str = "orders"
    second: str = "stock"
    third: str = "done"
    column: str = "paid"
    number: int = 30


USUAL = Terms()


def credit(naive, terms=USUAL):
    async def command(client):
        await (client.incr if naive else client.set)(terms.first, terms.number)

    return Program(command)


def swallowed_update(naive, terms=USUAL, *, is_random=False):
    async def command(client):
        with suppress(ConnectionError) if naive else nullcontext():
            await client.update(terms.first, "a", {terms.column: client.new_id() if is_random else terms.number})

    def setup(data):
        data.rows.append(Record("postgres", terms.first, "a", {terms.column: None}))

    return Program(command, setup=setup)


def reliable_queue(naive, terms=USUAL):
    """The naive worker never takes up the job that it had moved to its own list before a crash."""

    async def worker(client):
        if not naive:
            await client.move(terms.second, terms.first)
        while True:
            if job := await client.move(terms.first, terms.second):
                await client.set(terms.third, job)
                await client.delete(terms.second)
            await client.pause(0.1)

    def setup(data):
        data.keys[terms.first] = [terms.number]

    return Program(workers={"worker": worker}, setup=setup, check=lambda data: terms.third in data.keys, attempts=1)


def counter(naive, terms=USUAL):
    def worker(delay_s):
        async def add(client):
            await client.pause(delay_s)
            if naive:
                await client.set(terms.first, await client.get(terms.first) + 1)
            else:
                await client.incr(terms.first)

        return add

    def setup(data):
        data.keys[terms.first] = terms.number

    return Program(workers={"worker.1": worker(0), "worker.2": worker(0.2)}, setup=setup)


def cache_aside(naive, terms=USUAL):
    """Two tasks of one process share a connection. The correct one fills the cache only if it is still empty."""

    async def read(client):
        if await client.get(terms.first) is None:
            (row,) = await client.select(terms.second)
            await client.set(terms.first, row[terms.column], nx=not naive, ex=True)

    async def edit(client):
        await client.pause(0.3)
        await client.update(terms.second, "a", {terms.column: terms.number + 1})
        await client.set(terms.first, terms.number + 1, ex=True)

    def setup(data):
        data.rows.append(Record("postgres", terms.second, "a", {terms.column: terms.number}))

    return Program(lambda client: asyncio.gather(read(client), edit(client)), setup=setup, has_tasks=True)


def saga(naive, terms=USUAL, *, releases=True):
    """The naive handler does not void a charge that failed. Without `releases`, it keeps the reserved stock."""

    async def command(client):
        for order in ("ana", "ben"):
            await client.set(f"{terms.second}:{order == 'ben':d}", terms.number)
            try:
                await client.write("payments", "POST", "/charges", {terms.column: terms.number}, order)
            except ConnectionError:
                if not naive:
                    await client.write("payments", "POST", "/voids", {}, order)
                if releases:
                    await client.delete(f"{terms.second}:{order == 'ben':d}")
                await client.update(terms.first, order, {"state": "cancelled"})
            else:
                await client.update(terms.first, order, {"state": "confirmed"})

    return Program(command)


def consumer(naive, terms=USUAL):
    async def worker(client):
        while True:
            if (job := await client.receive(terms.first)) is not None:
                await client.insert(terms.second, {terms.column: terms.number}, "" if naive else str(job))
                await client.acknowledge(terms.first, job)
            await client.pause(0.1)

    return Program(workers={"worker": worker}, setup=lambda data: data.enqueue(terms.first, 1), attempts=1)


PAIRS = {
    credit: "lose-reply",
    swallowed_update: "lose-reply,error,all-retries",
    reliable_queue: "crash",
    counter: "race",
    cache_aside: "race",
    saga: "lose-reply,error,all-retries",
    consumer: "crash",
}
"""Each program with the faults that its correct version withstands."""
