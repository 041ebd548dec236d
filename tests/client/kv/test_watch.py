"""A watch reports each change once and in order, from any token, despite broken streams and leader changes."""

import asyncio
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tenfold.client.cli.commands import kv as commands
from tenfold.client.core.cursor import FeedPosition
from tenfold.client.kv.results import Delete, Put
from tenfold.client.kv.watch import Change, parse_event
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.node.engines.kv.machine import event_message
from tenfold.proto.gen import node_pb2
from tests.client.fake_cluster import FakeCluster, limits_with
from tests.client.virtual_time import advance_time
from tests.refused import refused


class BrokenStreams(FakeCluster):
    """A cluster whose streams break after any reply, with probability `rate`, and whose leaders then may move."""

    def __init__(self, seed, rate, batch_bytes):
        super().__init__(
            shards=3, nodes=3, limits=limits_with(watch_batch_bytes_max=batch_bytes, client_watch_events_max=2)
        )
        self.random, self.rate = random.Random(seed), rate

    async def watch(self, node, request):
        async for reply in super().watch(node, request):
            for part in self._split_reply(reply):
                yield part
                if self.random.random() < self.rate:
                    if self.random.random() < 0.5:
                        self.move_leader(request.shard, self.random.choice(["n1", "n2", "n3"]))
                    raise ChannelBroken("connection reset")

    def _split_reply(self, reply):
        """Split a reply at a random event, possibly within one log index. Only the last part completes the index."""
        events = list(reply.events)
        if len(events) < 2 or reply.code:
            return [reply]
        cut = self.random.randrange(1, len(events))
        first = node_pb2.WatchReply(index=parse_event(events[0])[0] - 1, events=events[:cut])
        return [first, node_pb2.WatchReply(index=reply.index, events=events[cut:])]


def group_by_shard(cluster, events):
    changes_by_shard = {shard: [] for shard in cluster.worlds}
    for event in events:
        changes_by_shard[cluster.shard_of(event.key)].append((str(event.change), event.key, event.value, event.version))
    return changes_by_shard


async def read_events(watch, count):
    events = []
    async with asyncio.timeout(600):
        while len(events) < count:
            events.append(await anext(watch))
    return events


def read_feeds(cluster, prefix):
    """Return the changes of each shard, read directly from its feed."""
    changes_by_shard, kinds = {}, ("put", "delete", "expire")
    for shard, world in cluster.worlds.items():
        changes, _ = world.applier.feed.read(0, prefix, b"", 10**9, "kv")
        messages = [event_message(index, key, event) for index, _, key, event in changes if key.startswith(prefix)]
        changes_by_shard[shard] = [(kinds[event.kind], event.key, event.value, event.version) for event in messages]
    return changes_by_shard


async def write_rounds(client, rounds):
    for number in range(rounds):
        await client.kv.batch([Put(f"w{i}", f"{number}") for i in range(6)] + [Delete("w9"), Put("other", b"unseen")])
        await client.kv.put("w9", f"{number}")


@pytest.mark.long
@settings(max_examples=40)
@given(st.integers(0, 2**32), st.sampled_from([0.0, 0.2, 0.6]), st.sampled_from([1, 60, 10_000]), st.integers(0, 10**6))
async def test_every_change_is_reported_once_and_any_token_resumes_after_its_event(seed, rate, batch_bytes, choice):
    cluster = BrokenStreams(seed, rate, batch_bytes)
    async with cluster.client() as client:
        async with client.kv.watch(prefix="w") as watch:
            writing = asyncio.ensure_future(write_rounds(client, 6))
            total = 6 * 7 + 5  # Deleting a missing key is not a change.
            events = await read_events(watch, total)
            await writing
        expected = read_feeds(cluster, b"w")
        assert sum(map(len, expected.values())) == total
        assert group_by_shard(cluster, events) == expected
        stop = choice % total
        async with client.kv.watch(prefix="w", token=events[stop].token) as watch:
            rest = await read_events(watch, total - stop - 1)
            assert group_by_shard(cluster, events[: stop + 1] + rest) == expected
            await client.kv.put("w-last", b"")
            assert (await read_events(watch, 1))[0].key == b"w-last", "and nothing twice at the end"


@pytest.mark.cluster(shards=3)
async def test_a_watch_sees_puts_after_its_start_and_none_before(cluster, client):
    await client.kv.put("k", b"before")
    async with client.kv.watch("k") as watch:
        await client.kv.put("k", b"after")
        await client.kv.put("k2", b"another key")
        await client.kv.delete("k")
        events = await read_events(watch, 2)
    assert [(event.change, event.value) for event in events] == [(Change.PUT, b"after"), (Change.DELETE, b"")]
    assert len(cluster.watches) == 1, "one key, one shard"


async def test_start_waits_until_every_shard_has_confirmed():
    cluster = FakeCluster(shards=3, nodes=3)
    async with cluster.client(deadline_s=1.0) as client:
        leader = cluster.leaders[2]
        cluster.down = {leader}
        with refused(Code.NOT_LEADER, r"^shard 2: no leader confirmed the watch within 1 s"):
            await client.kv.watch(prefix="").start()
        cluster.down = set()
        async with client.kv.watch(prefix="") as watch:
            assert watch.token


async def test_iteration_resumes_after_a_failed_start_or_a_stop():
    cluster = FakeCluster(shards=3, nodes=3)
    async with cluster.client(deadline_s=1.0) as client:
        watch = client.kv.watch(prefix="")
        cluster.down = {cluster.leaders[2]}
        for _ in range(2):
            with refused(Code.NOT_LEADER):
                await anext(watch)
        cluster.down = set()
        await watch.start()
        for value in ("1", "2", "3"):
            await client.kv.put("k", value)
        received = await read_events(watch, 1)
        await watch.stop()
        await client.kv.put("k", "4")
        received += await read_events(watch, 3)
        assert [event.value for event in received] == [b"1", b"2", b"3", b"4"]
        await watch.stop()


@pytest.mark.cluster(shards=3, nodes=1, feed_records_max=4, client_watch_events_max=1)
async def test_every_shard_accepts_the_oldest_token(cluster, client):
    """Two shards have discarded history that is needed by a resuming watch and by one with a slow reader."""
    keys = [cluster.key_in(shard) for shard in (1, 2)]
    slow = client.kv.watch(prefix="")
    await slow.start()
    token = slow.token
    for number in range(1, 9):
        for key in keys:
            await client.kv.put(key, str(number))
    for shard in (1, 2):  # Force the streams to reconnect while the caller is behind.
        cluster.move_leader(shard, "nobody")
    await advance_time(0.01)
    for shard in (1, 2):
        cluster.move_leader(shard, "n1")
    for number in range(9, 17):
        for key in keys:
            await client.kv.put(key, str(number))
    for watch in (client.kv.watch(prefix="", token=token), slow):
        with refused(Code.COMPACTED) as caught:
            await read_events(watch, 100)
        assert caught.value.details["floors"].keys() == {1, 2}
        async with client.kv.watch(prefix="", token=str(caught.value.details["oldest_token"])) as rest:
            values = [event.value for event in await read_events(rest, 8)]
        assert sorted(values) == sorted([b"13", b"14", b"15", b"16"] * 2)


@pytest.mark.cluster(shards=2, nodes=1, feed_records_max=4, client_watch_events_max=1)
async def test_compacted_is_raised_again_after_a_cancelled_search_for_the_oldest_token(cluster, client):
    key = cluster.key_in(1)
    async with client.kv.watch(prefix="") as watch:
        for number in range(3):
            await client.kv.put(key, str(number))
        cluster.move_leader(1, "nobody")
        await advance_time(0.01)
        for number in range(3, 20):
            cluster.leaders[1] = "n1"
            await client.kv.put(key, str(number))
            cluster.leaders[1] = "nobody"
        cluster.move_leader(1, "n1")
        cluster.move_leader(2, "nobody")  # Without a leader, it cannot report its floor.
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await read_events(watch, 100)
        cluster.move_leader(2, "n1")
        with refused(Code.COMPACTED) as caught:
            async with asyncio.timeout(60):
                await read_events(watch, 100)
        assert caught.value.details["oldest_token"]


async def test_cancellation_during_stop_propagates():
    async with FakeCluster(shards=3).client() as client:
        for watch in (client.kv.watch(prefix=""), client.lock.watch("l")):
            await watch.start()
            stopping = asyncio.ensure_future(watch.stop())
            await asyncio.sleep(0)
            stopping.cancel()
            with pytest.raises(asyncio.CancelledError):
                await stopping


async def test_the_watch_command_prints_the_oldest_token_after_compaction(capsys):
    cluster = FakeCluster(shards=1, nodes=1, limits=limits_with(feed_records_max=4))
    async with cluster.client() as client:
        async with client.kv.watch(prefix="") as watch:
            token = watch.token
        for number in range(8):
            await client.kv.put("k", str(number))
        with pytest.raises(TenfoldError, match="history was discarded up to 5 in shard 1"):
            await commands.watch(client, prefix=b"", token=token, events=1)
        oldest = capsys.readouterr().err.removeprefix("token: ").strip()
        await commands.watch(client, prefix=b"", token=oldest, events=1)
    assert capsys.readouterr().out.split("\t")[1:] == ["put", "k", "4\n"]


@pytest.mark.cluster(shards=2)
async def test_a_foreign_token_or_an_ambiguous_range_is_rejected(client):
    async with client.kv.watch(prefix="a") as watch:
        token = watch.token
    for other in ({"prefix": "b"}, {"key": "a"}):
        with refused(Code.INVALID_CURSOR):
            client.kv.watch(token=token, **other)
    for invalid_arguments in ({}, {"key": "a", "prefix": "a"}):
        with refused(Code.INVALID_ARGUMENT):
            client.kv.watch(**invalid_arguments)


async def test_a_bug_in_a_stream_fails_the_watch_instead_of_hanging(client, monkeypatch):
    monkeypatch.setattr("tenfold.client.kv.watch.parse_event", lambda raw: (0, raw))
    async with client.kv.watch("k") as watch:
        await client.kv.put("k", "v")
        with refused(Code.INTERNAL):
            await anext(watch)
    assert asyncio.get_running_loop().problems.pop().startswith("client task watch of shard 1 failed")


async def test_stop_ends_the_iteration_of_a_task_that_waits_for_an_event(client):
    async with client.kv.watch("k") as watch:
        waiting = asyncio.ensure_future(anext(watch, "ended"))
        await client.kv.get("k")  # The task reaches its wait during this round trip.
        await watch.stop()
        assert await asyncio.wait_for(waiting, 60) == "ended"
        await watch.stop()  # With no task waiting, this must not end the next iteration.
        await client.kv.put("k", "v")
        assert (await anext(watch)).value == b"v"


@pytest.mark.cluster(shards=1, nodes=1)
async def test_a_watch_that_ended_with_compacted_opens_no_more_streams(client, monkeypatch):
    opened = []
    has_started = asyncio.Event()

    async def fall_behind(*arguments, **_):
        opened.append(arguments)
        yield FeedPosition(after=1, skip=0), None
        await has_started.wait()
        raise TenfoldError(Code.COMPACTED, "discarded", floor=5)

    monkeypatch.setattr("tenfold.client.kv.watch.follow_changes", fall_behind)
    async with client.kv.watch(prefix="") as watch:
        has_started.set()
        with refused(Code.COMPACTED):
            await anext(watch)
        opened.clear()
        with refused(Code.COMPACTED):
            await anext(watch)
    assert not opened
