"""The Python client's consumer groups and windows on a cluster, with members that crash, pause or are cut off."""

import asyncio
import errno
import io
import random
import sys
from collections import Counter
from contextlib import ExitStack

import pytest

from tenfold.client.cli.commands.stream import consume as consume_command
from tenfold.client.cli.commands.stream.windows import Aggregate
from tenfold.client.cli.commands.stream.windows import windows as windows_command
from tenfold.client.client import Client
from tenfold.client.stream.definitions import decode_definition, define
from tenfold.client.stream.windows import Reducer, count, hopping, total, tumbling
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.ring.ring import shard_of
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamQuery
from tests.client.deliveries import entered, processed
from tests.node.cluster_world import ClusterWorld

pytestmark = pytest.mark.virtual_time

PARTITIONS = 6


def WORLD():
    return ClusterWorld(shards=2)


class Program:
    """A member in a process of its own, which can be killed, paused and partitioned."""

    def __init__(self, world, name, work):
        self.world = world
        self.name = name
        self.work = work
        self.process = world.process(name)
        self.task = world.loop.start(self.process, self._run(), name)

    async def _run(self):
        async with Client(list(self.world.addresses.values()), dial=self.world.dial(self.process)) as client:
            await self.work(client)

    def change_links(self, change):
        """Block or unblock the links to all nodes, in both directions."""
        for node in self.world.addresses:
            change(node, self.name)
            change(self.name, node)

    def kill(self):
        """Stop the program for the rest of the test."""
        self.world.network.process_ended(self.process, silent=False)
        self.world.loop.pause(self.process)


@pytest.fixture
async def start(world):
    """Yield a function that starts a program, from its name and a coroutine function that takes a client."""
    programs = []

    def start(name, work):
        programs.append(Program(world, name, work))
        return programs[-1]

    yield start
    for program in programs:
        world.loop.resume(program.process)
        program.task.cancel()
    await asyncio.gather(*(program.task for program in programs), return_exceptions=True)


async def produce_records(client, count, since=0):
    """Produce records to the partitions in turn. The first call creates the topic."""
    if not since:
        await client.stream.create("t", partitions=PARTITIONS)
    destinations = ({"partition": number % PARTITIONS, "time": 1000 + number} for number in range(since, since + count))
    await asyncio.gather(*(client.stream.produce("t", "x", **destination) for destination in destinations))


async def offsets(client, group="g"):
    query = StreamQuery(kind=StreamQuery.OFFSETS, name=group)
    rows = (await client.stream._topics.ask(shard_of(group.encode(), 2), query)).rows
    return [row.offset for row in sorted(rows, key=lambda row: row.partition)]


def consumer_program(world, seen, name, **options):
    async def work(client):
        async for delivery in client.stream.consume("t", group="g", silence=2, **options):
            async with delivery as record:
                seen.append((name, record.partition, record.offset))
                await world.advance_time(0.01)

    return work


async def test_members_share_the_partitions_and_commit_offsets_that_kafka_clients_see(
    world, client, start, monkeypatch
):
    await produce_records(client, 600)
    seen = []
    programs = [start(name, consumer_program(world, seen, name, idle=3)) for name in ("a", "b", "c")]
    await asyncio.gather(*(program.task for program in programs))
    assert sorted(entry[1:] for entry in seen) == [
        (partition, number) for partition in range(6) for number in range(100)
    ]
    last = {partition: name for name, partition, _ in seen}
    assert set(Counter(last.values()).values()) == {2}, "the final assignment is even"
    assert await offsets(client) == [100] * 6
    await produce_records(client, 6, 600)
    query_kinds = []
    ask = client.stream._topics.ask
    monkeypatch.setattr(
        client.stream._topics, "ask", lambda shard, query: query_kinds.append(query.kind) or ask(shard, query)
    )
    received = [
        (record.partition, record.offset) for record in await processed(client.stream.consume("t", group="g", idle=1))
    ]
    assert sorted(received) == [(partition, 100) for partition in range(6)]
    assert query_kinds.count(StreamQuery.OFFSETS) == 1, "one query returns the offsets of all partitions"


def stale_records(seen, member):
    """Return the records that `member` has processed after somebody else."""
    first_member = {(partition, offset): name for name, partition, offset in reversed(seen)}
    return [entry[1:] for entry in seen if entry[0] == member and first_member[entry[1:]] != member]


def test_a_successor_may_repeat_what_a_silent_member_has_not_committed():
    assert not stale_records([("one", 5, 4), ("one", 5, 5), ("other", 5, 4), ("other", 5, 5)], "one")


def test_a_returning_member_may_not_repeat_what_its_successor_has_processed():
    assert stale_records([("one", 5, 4), ("other", 5, 4), ("other", 5, 5), ("one", 5, 5)], "one") == [(5, 5)]


@pytest.mark.parametrize("fault", ["cut off", "paused"])
@pytest.mark.long
async def test_a_silent_member_is_replaced_and_processes_nothing_more(world, client, start, fault):
    await client.stream.create("t", partitions=PARTITIONS)
    seen = []
    sent = 0

    def partitions_per_member():
        """Count the partitions from which each member has recently received records."""
        return Counter({partition: name for name, partition, _ in seen[-18:]}.values())

    async def feed():
        nonlocal sent
        while True:
            await asyncio.gather(
                *(client.stream.produce("t", "x", partition=partition) for partition in range(PARTITIONS))
            )
            sent += PARTITIONS
            await world.advance_time(0.2)

    feeding = asyncio.create_task(feed())
    victim, _ = (start(name, consumer_program(world, seen, name)) for name in ("one", "other"))
    await world.until(lambda: partitions_per_member() == {"one": 3, "other": 3}, "both members have three partitions")
    if fault == "paused":
        world.loop.pause(victim.process)
    else:
        victim.change_links(world.network.block)
    began = world.loop.now
    await world.until(lambda: partitions_per_member() == {"other": 6}, "the other member has all partitions")
    assert 1 < world.loop.now - began < 5
    await world.advance_time(1)
    if fault == "paused":
        world.loop.resume(victim.process)
    else:
        victim.change_links(world.network.unblock)
    await world.until(lambda: partitions_per_member() == {"one": 3, "other": 3}, "the member has partitions again")
    feeding.cancel()
    await world.until(lambda: len({entry[1:] for entry in seen}) >= sent, "all records are processed")
    assert len(seen) == len(set(seen)), "no member receives a record twice"
    assert not stale_records(seen, "one"), "a returning member does not resume its stale records"
    assert len(seen) - len({entry[1:] for entry in seen}) < 50, "only uncommitted records are repeated"


@pytest.mark.long
async def test_a_replaced_member_does_not_finish_the_page_that_it_had_fetched(world, client, start):
    await produce_records(client, 3 * PARTITIONS)
    seen = []

    async def process_slowly(client):
        async for delivery in client.stream.consume("t", group="g", silence=2):
            async with delivery as record:
                seen.append(("one", record.partition, record.offset))
                await world.until(lambda: len(seen) > 3 * PARTITIONS, "the successor has processed everything")

    victim = start("one", process_slowly)
    await world.until(lambda: seen, "the member is processing its first record")
    victim.change_links(world.network.block)
    start("other", consumer_program(world, seen, "other"))
    await world.until(lambda: len(seen) > 3 * PARTITIONS, "the successor has processed everything")
    await world.advance_time(1)  # The member cannot yet have learnt that it was replaced.
    victim.change_links(world.network.unblock)
    await world.advance_time(5)
    assert not stale_records(seen, "one")


async def test_a_batch_comes_from_one_partition(client):
    await produce_records(client, 12)
    received = await processed(client.stream.consume("t", group="other", idle=1).batches(2))
    assert [len({record.partition for record in batch}) for batch in received] == [1] * 6


async def test_a_consumer_reads_a_topic_that_is_created_later_from_its_start(world, client, start):
    seen = []
    start("one", consumer_program(world, seen, "one", start="latest"))
    await world.advance_time(3)
    await client.stream.produce("t", "first")
    await world.until(lambda: seen == [("one", 0, 0)], "the first record arrives despite start=latest")


@pytest.mark.long
async def test_window_counts_are_exact_although_workers_crash_and_pause(world, client, start):
    """The timestamps come from three clocks that are far apart."""
    rng = random.Random(5)
    delivered = {}
    times = [rng.choice([0, 10**6, 10**8]) + number * 60 + rng.randrange(90) for number in range(100)]
    expected = Counter((number % PARTITIONS, time // 3600 * 3600) for number, time in enumerate(times))

    def windows(client):
        options = {"group": "w", "silence": 1, "lateness": 2 * 10**8, "key": lambda record: record.partition}
        return client.stream.windows("t", tumbling(3600), count(), **options)

    async def work(client):
        async for delivery in windows(client):
            async with delivery as window:
                delivered[window.key, window.start_ms // 1000] = window.value

    await client.stream.create("t", partitions=PARTITIONS)
    programs = [start(name, work) for name in ("a", "b")]
    for number, time in enumerate(times):
        await client.stream.produce("t", "x", partition=number % PARTITIONS, time=time)
        if number % 20 == 10:
            programs.append(start(f"after {number}", work))
            programs.pop(0).kill()
        elif number % 20 == 0:
            world.loop.pause(programs[0].process)
            await world.advance_time(rng.random() * 3)
            world.loop.resume(programs[0].process)
        await world.advance_time(rng.random() * 0.1)
    await world.until(lambda: delivered == expected, "all windows are delivered once the topic is idle")
    received = [window async for window in windows(client).results()]
    assert {(window.key, window.start_ms // 1000): window.value for window in received} == expected
    assert [window.end_ms for window in received] == sorted(window.end_ms for window in received)


async def test_a_window_over_all_partitions_closes_when_all_have_passed_it(client):
    """The last window is closed by the wall clock, because no further record arrives."""
    await produce_records(client, 600)
    hours = client.stream.windows("t", tumbling(100), count(), group="w", key=lambda _: None, lateness=1, idle=4)
    received = [(window.start_ms // 1000, window.value) for window in await processed(hours)]
    assert received == [(start, 100) for start in range(1000, 1600, 100)]
    await hours.forget()
    assert not [window async for window in hours.results()]
    assert len(await processed(hours)) == 6


@pytest.mark.long
async def test_windows_restart_after_a_drop_or_an_offset_reset(client):
    hours = client.stream.windows("t", tumbling(10**6), count(), group="w", key=lambda _: None, idle=1)
    for size in (60, 12, 120):
        await produce_records(client, size)
        await hours
        assert [window.value async for window in hours.results()] == [size]
        await client.stream.drop("t")
        assert not [window async for window in hours.results()], "a new topic may not have these partitions"
        assert not await offsets(client, "w"), "the group would skip the first records of a new topic"
    await produce_records(client, 60)
    await hours
    for partition in range(PARTITIONS):
        op = StreamOp(kind=StreamOp.OFFSET, name="w", topic="t", partition=partition, offset=9)
        await client.stream._topics.run(shard_of(b"w", 2), op)
    await hours
    assert [window.value async for window in hours.results()] == [6]


@pytest.mark.long
async def test_a_backlog_of_closed_windows_is_delivered_without_pauses(client):
    await produce_records(client, 2000)
    hours = client.stream.windows("t", tumbling(1), count(), group="w", key=lambda record: record.offset, idle=1)
    times = [entered(delivery) and asyncio.get_running_loop().time() for delivery in await processed(hours)]
    assert len(times) == 2000 and times[-1] < times[0] + 2


async def test_a_record_that_arrives_during_a_slow_request_is_counted_before_the_loop_ends(world, client):
    await client.stream.create("t")
    hours = client.stream.windows("t", tumbling(100), count(), group="w", idle=0.8)
    find_undelivered = hours._undelivered

    async def find_slowly():
        hours._undelivered = find_undelivered
        await client.stream.produce("t", "x", time=10)
        await world.advance_time(2)
        return await find_undelivered()

    hours._undelivered = find_slowly
    assert [window.value for window in await processed(hours)] == [1]


async def test_a_late_record_is_returned_with_all_its_fields(client):
    await client.stream.produce("t", "new", time=10_000)
    await client.stream.produce("t", "old", key="k", time=10, headers={"a": "b"})
    hours = client.stream.windows("t", tumbling(100), count(), group="w", lateness=0, idle=1)
    await hours
    (late,) = [record async for record in hours.late()]
    (stored,) = await client.stream.read("t", 0, 1)
    assert late == stored


async def test_an_error_in_a_user_function_stops_the_worker_and_loses_nothing(client):
    await produce_records(client, 60)
    with pytest.raises(ZeroDivisionError):
        await client.stream.windows("t", tumbling(100), count(), group="w", key=lambda _: 1 / 0, idle=1)
    hours = client.stream.windows("t", tumbling(100), count(), group="w", idle=1)
    await hours
    assert [window.value async for window in hours.results()] == [60]


@pytest.mark.long
async def test_count_windows_are_exact_although_workers_crash_and_pause(world, client, start):
    rng = random.Random(6)
    delivered = set()
    values = Reducer(list, lambda state, record: [*state, int(record.value)], result=tuple)
    numbers_by_key = {b"%d" % key: range(key, 80, 4) for key in range(4)}
    expected = {
        (key, tuple(numbers[first : first + 5]))
        for key, numbers in numbers_by_key.items()
        for first in range(0, len(numbers), 2)
    }

    def windows(client):
        return client.stream.count_windows("t", 5, values, every=2, group="w", silence=1)

    async def work(client):
        async for delivery in windows(client):
            async with delivery as window:
                delivered.add((window.key, window.value))

    await client.stream.create("t", partitions=2)
    programs = [start(name, work) for name in ("a", "b")]
    for number in range(80):
        await client.stream.produce("t", str(number), key=str(number % 4), partition=number % 2)
        if number % 20 == 10:
            programs.append(start(f"after {number}", work))
            programs.pop(0).kill()
        elif number % 20 == 0:
            world.loop.pause(programs[0].process)
            await world.advance_time(rng.random() * 3)
            world.loop.resume(programs[0].process)
        await world.advance_time(rng.random() * 0.1)
    full = {(key, numbers) for key, numbers in expected if len(numbers) == 5}
    await world.until(lambda: delivered == full, "all full windows are delivered")
    stored = [window async for window in windows(client).results()]
    assert sorted((window.key, window.value) for window in stored) == sorted(expected)
    assert all(window.records == len(window.value) and window.over == (window.records == 5) for window in stored)


async def test_a_group_keeps_the_kind_and_size_of_its_windows(client):
    await produce_records(client, 5 * PARTITIONS)
    options = {"key": lambda _: None, "idle": 1}
    pairs = client.stream.count_windows("t", 2, count(), group="pairs", **options)
    received = sorted(
        [(window.partition, window.first_offset, window.last_offset) for window in await processed(pairs)]
    )
    assert received == [(partition, first, first + 1) for partition in range(PARTITIONS) for first in (0, 2)]
    await client.stream.windows("t", tumbling(1), count(), group="seconds", **options)
    for message, worker in {
        "has windows of 2 records": client.stream.count_windows("t", 3, count(), group="pairs", **options),
        "has windows by time": client.stream.count_windows("t", 2, count(), group="seconds", **options),
        "has windows by count": client.stream.windows("t", tumbling(1), count(), group="pairs", **options),
    }.items():
        with pytest.raises(InvalidArgument, match=f"group: {message}"):
            await worker
    assert not await processed(pairs), "nothing was lost, and nothing is delivered again"
    assert len([window async for window in pairs.results()]) == 3 * PARTITIONS


def price(record):
    return 1


@pytest.mark.parametrize(
    ("method", "first", "second"),
    [
        ("windows", (tumbling(60), count()), (tumbling(60), total())),
        ("windows", (tumbling(60), count()), (tumbling(30), count())),
        ("windows", (tumbling(60), count()), (hopping(60, every=30), count())),
        ("windows", (tumbling(60), total()), (tumbling(60), total(price))),
        ("count_windows", (4, count()), (4, total())),
        ("count_windows", (4, total()), (4, total().named("net"))),
    ],
)
async def test_a_group_refuses_another_definition_until_it_is_forgotten(client, method, first, second):
    original, edited = (getattr(client.stream, method)("t", *each, group="w", idle=1) for each in (first, second))
    await client.stream.produce("t", "1", time=1000)
    await original
    await client.stream.produce("t", "1", time=1000)
    for use in edited.run, lambda: anext(edited.results()):
        with pytest.raises(InvalidArgument, match="group: has windows that were computed with"):
            await use()
    await original
    assert [window.value async for window in original.results()] == [2]
    await edited.forget()
    await edited
    assert {window.value async for window in edited.results()} == {2}


@pytest.mark.parametrize(
    ("stored", "definition"),
    [
        ("--aggregate sum --seconds 120 --every 120", define(total(), tumbling(120))),
        ("--aggregate count --seconds 1.5 --every 0.5", define(count(), hopping(1.5, every=0.5))),
        ("--aggregate count", define(count())),
    ],
)
def test_a_definition_of_the_release_0_12_0_keeps_its_meaning(stored, definition):
    assert decode_definition(stored.encode()) == definition


class FullDisk(io.RawIOBase):
    def writable(self):
        return True

    def write(self, data):
        if not self.has_room:
            raise OSError(errno.ENOSPC, "No space left on device")
        return len(data)

    has_room = False


@pytest.mark.parametrize("limit", [None, 2])
async def test_the_command_commits_only_what_it_has_written(client, monkeypatch, limit):
    await asyncio.gather(*(client.stream.produce("t", "x") for _ in range(3)))
    disk = FullDisk()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BufferedWriter(disk)))
    with pytest.raises(OSError, match="No space"):
        await consume_command(client, "t", group="g", count=limit)
    assert not any(await offsets(client))
    disk.has_room = True
    await consume_command(client, "t", group="g", count=limit)
    assert await offsets(client) == [limit or 3]


@pytest.mark.parametrize("size", [{"records": 2}, {"seconds": 120.0, "every": "2m"}], ids=["count", "time"])
async def test_the_command_refuses_a_group_that_has_another_aggregate(client, capsys, size):
    await client.stream.produce("t", "5", time=1000)
    await windows_command(client, "t", aggregate=Aggregate.SUM, group="w", **size)
    await client.stream.produce("t", "7", time=1001)
    with pytest.raises(InvalidArgument, match=r"group: .* with total\(\)"):
        await windows_command(client, "t", aggregate=Aggregate.COUNT, group="w", **size)
    capsys.readouterr()
    await windows_command(client, "t", aggregate=Aggregate.SUM, group="w", **size)
    values = [float(line.split("\t")[2]) for line in capsys.readouterr().out.splitlines()]
    assert values == [12], "the refused run changed nothing"


async def test_a_loop_that_never_awaits_still_commits(world, client):
    await asyncio.gather(*(client.stream.produce("t", "x") for _ in range(300)))
    consumer = client.stream.consume("t", group="g")
    async for delivery in consumer:
        async with delivery as record:
            world.loop.spend(0.01)
            if record.offset == 200:
                (share,) = consumer._shares.values()
                committed_offset = share.committed_offset  # A query would let the commit through.
                consumer.stop()
    assert committed_offset > 120


async def test_stop_ends_a_waiting_loop_and_the_next_loop_goes_on(world, client):
    await client.stream.create("t")
    consumer = client.stream.consume("t", group="g")
    world.loop.call_later(1, consumer.stop)
    async with asyncio.timeout(2):
        assert not await processed(consumer)
    await client.stream.produce("t", "x")
    assert [consumer.stop() or entered(delivery).value async for delivery in consumer] == [b"x"]


async def test_a_failed_batch_comes_again_in_the_size_of_the_next_loop(client):
    await asyncio.gather(*(client.stream.produce("t", "x") for _ in range(4)))
    consumer = client.stream.consume("t", group="g", idle=1)
    batches = consumer.batches(3)
    with pytest.raises(ZeroDivisionError), await anext(batches):
        raise ZeroDivisionError
    assert [record.offset for record in await processed(consumer)] == [0, 1, 2, 3]


async def test_a_revoked_partition_is_given_up_only_after_its_delivery_is_settled(world, client):
    await produce_records(client, PARTITIONS)
    first = aiter(client.stream.consume("t", group="g"))
    with ExitStack() as blocks:
        for _ in range(PARTITIONS):
            blocks.enter_context(await anext(first))
        second = asyncio.create_task(anext(aiter(client.stream.consume("t", group="g"))))
        await world.advance_time(5)
        assert not second.done()
    await world.advance_time(3)
    await produce_records(client, PARTITIONS, PARTITIONS)
    assert entered(await asyncio.wait_for(second, 5)).offset == 1
