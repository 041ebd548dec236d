"""A load accounts for every record that it sent, even if the cluster goes down or the load is interrupted."""

import asyncio
import errno
import json
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

import pytest

from tenfold.client.cli.commands import kv as commands
from tenfold.client.cli.commands.kv.records import RecordFile, is_dump, put_all
from tenfold.client.cli.loading import loader
from tenfold.client.cli.loading.loader import BATCH_RECORDS, BATCHES_FAILED_MAX, BATCHES_IN_FLIGHT, Loader, LoadResult
from tenfold.client.cli.output import Output
from tenfold.cluster.errors import invalid
from tenfold.cluster.limits import DEFAULT
from tests.client.fake_cluster import FakeCluster, Fault
from tests.client.virtual_time import advance_time

pytestmark = pytest.mark.cluster(shards=3)
RECORDS = 100 * BATCH_RECORDS


@pytest.fixture
def source(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"line\n" * RECORDS)
    return RecordFile(path, "p", "lines", None)


async def start_load(client, source, batches):
    """Start a load, and return its result and its task once this many batches are acknowledged."""
    result = LoadResult()
    task = asyncio.ensure_future(Loader(partial(put_all, client.kv, 60.0), source, result).run())
    while result.acknowledged < batches * BATCH_RECORDS:
        await advance_time(0.001)
    return result, task


async def test_a_load_gives_up_when_the_cluster_is_gone(cluster, client, source):
    result, task = await start_load(client, source, 10)
    cluster.down = {"n1", "n2", "n3"}
    async with asyncio.timeout(2 * 60.0 + 1):
        await task
    assert result.stopped_after_line is not None and result.failed
    assert result.acknowledged + result.failed + result.unknown == result.stopped_after_line
    assert (
        result.stopped_after_line <= result.acknowledged + (BATCHES_IN_FLIGHT + BATCHES_FAILED_MAX + 1) * BATCH_RECORDS
    )
    assert result.bytes < source.path.stat().st_size / 2, "the progress must not look complete"
    assert result.stop_message in result.summary()


async def test_an_interrupted_load_counts_unanswered_records_as_unknown(cluster, client, source):
    result, task = await start_load(client, source, 20)
    hanging = set()

    def hang(node, request):
        hanging.update(sub.shard for sub in request.requests)
        return Fault.HANG

    cluster.faults = hang
    while len(hanging) < 3:
        await advance_time(0.001)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (result.failed, result.unknown) == (0, BATCHES_IN_FLIGHT * BATCH_RECORDS)


async def test_a_file_may_be_renamed_during_its_load(client, source):
    result, task = await start_load(client, source, 10)
    source.path.rename(source.path.with_name("renamed"))
    await task
    assert result.acknowledged == RECORDS


async def test_a_load_reports_its_counts_after_a_read_error(client, source, capsys, monkeypatch):
    class FailingFile(RecordFile):
        def records(self):
            yield from super().records()
            raise OSError(errno.EIO, "Input/output error")

    async def load_file(client, result):
        await Loader(partial(put_all, client.kv, 60.0), FailingFile(*source), result).run()

    monkeypatch.setattr(loader, "connect", lambda *_: nullcontext(client))
    with pytest.raises(OSError, match="Input/output error"):
        await loader.load(Output(True), load_file, source.path.parent, 60.0, source.path)
    counts = json.loads(capsys.readouterr().out)
    assert counts["acknowledged"] + counts["unknown"] == RECORDS - BATCH_RECORDS, "the last batch was not sent"


async def test_duplicates_that_were_not_sent_are_not_counted(source):
    async def reject(records):
        raise invalid("key", "rejected")

    source.path.write_text('{"key": "same", "value": ""}\n' * 20)
    result = LoadResult()
    await Loader(reject, RecordFile(source.path, "", "jsonl", None), result).run()
    assert result.stopped_after_line == result.failed == BATCHES_FAILED_MAX
    assert result.duplicates == result.failed - 1


@pytest.mark.long
async def test_a_load_survives_a_failover_and_its_dump_equals_the_file(cluster, client, source, capsysbinary):
    source.path.write_bytes(
        b"".join(b"%d \r\n" % number if number % 3 else b"\xff\0\n" for number in range(RECORDS - 1)) + b"\n"
    )
    result, task = await start_load(client, source, 10)
    cluster.down = {cluster.leaders[1]}
    for shard in cluster.worlds:
        cluster.move_leader(shard, next(node for node in ("n1", "n2", "n3") if node not in cluster.down))
    await task
    assert (result.acknowledged, result.bytes) == (RECORDS, source.path.stat().st_size)
    assert (result.failed, result.unknown) == (0, 0)
    assert not result.stop_message and result.first_bad_line is None and not result.interrupted
    await commands.dump(client, Output(False), "p")
    assert capsysbinary.readouterr().out == source.path.read_bytes()
    with source.path.open("ab") as file:
        file.write(b"x" * (DEFAULT.value_bytes_max + 1))
    second_result = LoadResult()
    await Loader(partial(put_all, client.kv, 60.0), source, second_result).run()
    assert (second_result.acknowledged, second_result.malformed) == (RECORDS, 1)
    assert " 1 malformed" in second_result.summary()


@pytest.mark.parametrize("empty", [False, True])
async def test_a_json_dump_can_be_loaded_again(client, source, capsysbinary, empty):
    """Keys and values may be any bytes. The longest ones take several times their length as JSON."""
    key_max, value_max = DEFAULT.key_bytes_max, DEFAULT.value_bytes_max
    items = {b"\xff\0k": b"\xfe\r\n", "é\u2028\ufeff".encode(): b"\n,]}", b"]": b"", b"b": b"\xff" * value_max}
    items = {} if empty else {**items, b"\1" * key_max: b"\1" * value_max}
    async with FakeCluster(shards=3).client() as other_client:
        for key, value in items.items():
            await other_client.kv.put(key, value)
        await commands.dump(other_client, Output(True))
    source.path.write_bytes(capsysbinary.readouterr().out)
    assert is_dump(source.path) != empty
    result = LoadResult()
    await Loader(partial(put_all, client.kv, 60.0), RecordFile(source.path, "", "jsonl", None), result).run()
    assert result.first_bad_line is None and result.acknowledged == len(items)
    assert {item.key: item.value async for item in client.kv.scan()} == items


async def test_a_key_that_is_dumped_and_loaded_again_keeps_its_ttl(client, source, capsysbinary):
    async with FakeCluster(shards=3).client() as other_client:
        await other_client.kv.put("lasting", "x")
        await other_client.kv.put("session", "x", ttl=60)
        await commands.dump(other_client, Output(True))
    source.path.write_bytes(capsysbinary.readouterr().out)
    await Loader(partial(put_all, client.kv, 60.0), RecordFile(source.path, "", "jsonl", None), LoadResult()).run()
    assert [item.ttl async for item in client.kv.scan()] == [None, pytest.approx(60, abs=1)]


async def test_a_dump_leaves_out_a_ttl_that_no_load_would_accept(source, capsysbinary):
    """A bound cache database stores the TTL of `SET key value EX 999999999`."""

    async def scan():
        for ttl in DEFAULT.ttl_ms_max / 1000, 999_999_999.0:
            yield SimpleNamespace(key=b"key", value=b"value", version=1, ttl=ttl)

    await commands.write_scan_as_json(scan())
    source.path.write_bytes(capsysbinary.readouterr().out)
    records = RecordFile(source.path, "", "jsonl", None).records()
    assert [record.ttl_ms for record in records] == [DEFAULT.ttl_ms_max, None]
