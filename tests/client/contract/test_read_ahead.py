"""`SyncClient` takes many items in one hand-over, and counts only those that the program has taken."""

import asyncio
from contextlib import suppress
from itertools import islice

import pytest

from tenfold import Code, Put
from tests.client.contract.programs import BlockingProgram
from tests.client.contract.world import ContractWorld
from tests.client.deliveries import entered, processed
from tests.refused import refused

pytestmark = pytest.mark.long
NAMES = [b"%03d" % number for number in range(150)]


@pytest.fixture
async def world(tmp_path):
    async with ContractWorld(tmp_path, BlockingProgram) as world:
        yield world


async def produce(world):
    await asyncio.gather(*(world.admin.stream.produce("topic", name) for name in NAMES))


async def follow(world, program):
    await produce(world)
    return (
        record.value for record in await program.call(iter, program.client.stream.follow("topic", start="earliest"))
    )


async def records(world, program):
    await produce(world)
    return (record.value for record in program.client.stream.records("topic"))


async def consume(world, program):
    await produce(world)
    return (entered(delivery).value for delivery in program.client.stream.consume("topic", group="group"))


async def listing(world, program):
    await world.admin.blob.create("bucket")
    await asyncio.gather(*(world.admin.blob.put("bucket", name.decode(), b"") for name in NAMES))
    return (entry.key.encode() for entry in program.client.blob.scan("bucket"))


async def started_watch(world, program):
    changes = program.client.kv.watch(prefix="{tag}")
    await program.call(changes.start)
    await world.admin.kv.batch([Put(b"{tag}" + name, name) for name in NAMES])
    await world.advance_time(1)
    return changes


async def watch(world, program):
    return (event.value for event in await started_watch(world, program))


@pytest.mark.parametrize("read", [follow, records, consume, listing, watch])
async def test_ready_items_take_few_hand_overs_and_end_with_the_client(world, read, monkeypatch):
    program = await world.program()
    items = await read(world, program)
    loop, hand_overs = asyncio.get_running_loop(), []
    call_soon = loop.call_soon_threadsafe
    monkeypatch.setattr(loop, "call_soon_threadsafe", lambda *call, **how: hand_overs.append(call_soon(*call, **how)))
    assert await program.call(list, islice(items, 140)) == NAMES[:140]
    assert len(hand_overs) < 10
    await program.close()
    with refused(Code.SHUTTING_DOWN):
        await program.call(next, items)


@pytest.mark.parametrize("ending", ["break", "exception", "stop", "pause"])
async def test_a_group_commits_exactly_what_its_loop_has_processed(world, ending):
    await produce(world)
    program = await world.program()
    consumer = program.client.stream.consume("topic", group="group")
    loop = iter(consumer)

    def work():
        for delivery in loop:
            with delivery as record:
                if record.value == NAMES[9] and ending == "stop":
                    consumer.stop()
                elif record.value == NAMES[9] and ending != "exception":
                    break
                elif record.value == NAMES[10] and ending == "exception":
                    raise ZeroDivisionError

    with suppress(ZeroDivisionError):
        await program.call(work)
    if ending == "pause":
        await world.advance_time(2)
        assert [row.offset for row in await world.admin.stream._reader.topics.offsets("group")] == [10]
    await program.close()
    rest = await processed(world.admin.stream.consume("topic", group="group", idle=2))
    assert [record.value for record in rest] == NAMES[10:]


async def test_a_failed_record_comes_before_those_that_were_read_ahead(world):
    await produce(world)
    program = await world.program()
    values = []

    def work():
        for delivery in program.client.stream.consume("topic", group="group", idle=2):
            with suppress(ZeroDivisionError), delivery as record:
                values.append(record.value)
                if len(values) == 5:
                    raise ZeroDivisionError

    await program.call(work)
    assert values == NAMES[:5] + NAMES[4:]


async def test_a_thread_that_wakes_after_a_pause_asks_the_event_loop_first(world, monkeypatch):
    """The partition may have gone to another member."""
    await produce(world)
    program = await world.program()
    deliveries = iter(program.client.stream.consume("topic", group="group"))
    _first = await program.next(deliveries)

    def take_after(seconds):
        with monkeypatch.context() as patch:
            patch.setattr(loop, "time", lambda: now + seconds)
            return deliveries._items.take_ready()

    loop = asyncio.get_running_loop()
    now = loop.time()
    assert take_after(60) is None
    assert entered(take_after(0)).value == NAMES[1]


async def test_a_watch_resumes_after_the_last_event_that_was_taken(world):
    program = await world.program()
    changes = await started_watch(world, program)
    events = await program.call(list, islice(changes, 5))
    assert await program.call(lambda: changes.token) == events[-1].token
    await program.call(changes.stop)
    event = await program.call(next, changes)
    assert event.value == NAMES[5]
    await program.close()
    assert changes.token == event.token


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_scan_resumes_after_the_last_item_that_was_taken(world, reverse):
    await world.admin.kv.batch([Put(name, b"") for name in NAMES])
    program, names = await world.program(), sorted(NAMES, reverse=reverse)
    scan = program.client.kv.scan(reverse=reverse)
    await program.call(list, islice(scan, 5))
    assert [item.key async for item in world.admin.kv.scan(reverse=reverse, cursor=scan.cursor)] == names[5:]
    page = await program.call(scan.page, 2)
    assert [item.key for item in page.items] == names[5:7] and page.cursor
    assert [item.key for item in await program.call(list, scan)] == names[7:]
