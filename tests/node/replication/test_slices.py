"""Long work of any number of tasks leaves the event loop to others after one slice."""

import asyncio
from collections import Counter

import pytest

from tenfold.node.replication.slices import PIECES_MAX, SLICE_S, WOKEN_MAX, TimeSlices

pytestmark = pytest.mark.virtual_time


class Work:
    """Pieces of work that advance a clock, and record in which iteration of the event loop they ran."""

    def __init__(self, piece_s):
        self.now = 0.0
        self.piece_s = piece_s
        self.slices = TimeSlices(lambda: self.now)
        self.iteration = 0
        self.pieces_by_iteration = Counter()
        self.order = []

    async def do(self, name, pieces=1):
        for _ in range(pieces):
            await self.slices.turn()
            self.now += self.piece_s
            self.pieces_by_iteration[self.iteration] += 1
            self.order.append(name)

    async def run(self, *tasks):
        finished = asyncio.gather(*tasks)
        while not finished.done():
            self.iteration += 1
            assert self.iteration < 10_000, "a waiting task was forgotten"
            await asyncio.sleep(0)


@pytest.mark.parametrize(("tasks", "pieces"), [(1, 200), (200, 1), (20, 10)])
async def test_all_tasks_share_one_slice(tasks, pieces):
    work = Work(piece_s=SLICE_S * 0.3)
    await work.run(*(work.do(name, pieces) for name in range(tasks)))
    assert len(work.order) == 200
    assert max(work.pieces_by_iteration.values()) == 4


async def test_waiting_tasks_run_in_order_of_arrival():
    work = Work(piece_s=SLICE_S * 0.3)
    await work.run(*(work.do(name) for name in range(2 * WOKEN_MAX)))
    assert work.order == sorted(work.order)


async def test_long_work_does_not_starve_short_work():
    work = Work(piece_s=SLICE_S * 1.1)
    await work.run(work.do("long", 50), work.do("short"))
    assert work.order.index("short") <= 2


async def test_a_slice_ends_although_the_clock_stands_still():
    work = Work(piece_s=0)
    await work.run(work.do("only", PIECES_MAX + 1))
    assert list(work.pieces_by_iteration.values()) == [PIECES_MAX, 1]


async def test_cancelling_the_woken_tasks_does_not_strand_the_others():
    work = Work(piece_s=SLICE_S * 1.1)
    *cancelled, last = [asyncio.create_task(work.do(name)) for name in range(WOKEN_MAX + 2)]
    await asyncio.sleep(0)
    for task in cancelled:
        task.cancel()
    await work.run(last)
    assert work.order == [0, WOKEN_MAX + 1]
