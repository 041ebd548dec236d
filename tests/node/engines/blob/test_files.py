"""Files, settings and URLs of blobs, over real chunk files of three nodes."""

import asyncio
import itertools
import json
import os

import pytest

from tenfold.client.blob import SyncBlob, files
from tenfold.client.blob.bodies import single_block
from tenfold.client.cli.commands.blob.key_rotation import rotate_local_cluster
from tenfold.client.core.sync_wrapper import Loop
from tenfold.cluster.errors import InvalidArgument, TenfoldError
from tenfold.cluster.formats.chunks import BLOCK_BYTES
from tenfold.cluster.local.master_keys import MasterKeys
from tenfold.proto.gen.blob_pb2 import BlobObject, BlobOp
from tests.node.engines.blob.blob_world import DATA, Nodes, public


@pytest.fixture
async def nodes(tmp_path):
    async with Nodes(tmp_path) as nodes:
        await nodes.client().create("b-1", encrypted=True)
        yield nodes


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.blob.multipart.PART_BYTES_MIN", 1)
    monkeypatch.setattr(files, "PART_BYTES", BLOCK_BYTES)
    monkeypatch.setattr(files, "CONCURRENT_PARTS", 1)


class Interrupted(Exception):
    """Stands for the interruption of a program."""


def interrupt_at(size):
    """Return a progress callback that raises Interrupted once `size` bytes are transferred."""

    def progress(done, total):
        if done >= size:
            raise Interrupted

    return progress


@pytest.mark.long
async def test_a_resumed_upload_sends_only_missing_or_changed_parts(nodes, small_parts, tmp_path, monkeypatch):
    blob = nodes.client()
    path = tmp_path / "file"
    stored = []
    store = blob.upload_body

    def counting_store(*args, **kwargs):
        stored.append(args)
        return store(*args, **kwargs)

    monkeypatch.setattr(blob, "upload_body", counting_store)
    path.write_bytes(DATA)
    with pytest.raises(Interrupted):
        await blob.upload_file(path, "b-1", "k", progress=interrupt_at(3 * BLOCK_BYTES))
    assert (len(stored), await blob.stat("b-1", "k")) == (3, None)
    before = path.stat()
    changed = b"?" + DATA[1:]
    path.write_bytes(changed)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))  # only the content has changed
    uploaded = await blob.upload_file(path, "b-1", "k")
    assert (len(stored), await blob.get("b-1", "k"), uploaded.size) == (7, changed, len(DATA))
    await blob.upload_file(path, "b-1", "k", if_changed=True)
    assert len(stored) == 7
    both = await asyncio.gather(*(client.upload_file(path, "b-1", "both") for client in (blob, nodes.client())))
    assert both[0].etag == both[1].etag == uploaded.etag
    with pytest.raises(TenfoldError, match="changed during the upload"):
        await blob.upload_file(path, "b-1", "other", progress=lambda done, total: os.utime(path))
    assert await blob.stat("b-1", "other") is None


async def test_a_download_resumes_unless_the_object_has_changed(nodes, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "IO_BYTES", BLOCK_BYTES)
    blob = nodes.client()
    path = tmp_path / "file"
    start_offsets = []
    read_blocks = blob.read_blocks

    def recording_read_blocks(record, start=0, end=None):
        start_offsets.append(start)
        return read_blocks(record, start, end)

    monkeypatch.setattr(blob, "read_blocks", recording_read_blocks)
    await blob.put("b-1", "k", DATA)
    path.write_text("before")
    for expected in ([0], [0, 2 * BLOCK_BYTES]):
        with pytest.raises(Interrupted):
            await blob.download_file("b-1", "k", path, progress=interrupt_at((2 * len(expected)) * BLOCK_BYTES))
        assert (start_offsets, path.read_text()) == (expected, "before")
    other = DATA[::-1]
    await blob.put("b-1", "k", other)
    await blob.download_file("b-1", "k", path)
    assert (start_offsets[2:], path.read_bytes()) == ([0], other)
    assert [entry.name for entry in tmp_path.iterdir() if entry.name.startswith(".")] == []
    await blob.download_file("b-1", "k", path, if_changed=True)
    assert len(start_offsets) == 3
    await blob.put("b-1", "few", b"few")
    read_end, write_end = os.pipe()
    await blob.download_file("b-1", "few", f"/dev/fd/{write_end}")
    assert os.read(read_end, 9) == b"few"


async def test_an_exception_while_writing_creates_no_object(nodes):
    blob = public(nodes.client())
    async with blob.open("b-1", "whole", "wb") as file:
        await file.write(DATA)
    with pytest.raises(Interrupted):
        async with blob.open("b-1", "half", "wb") as file:
            await file.write(DATA)
            raise Interrupted
    async with blob.open("b-1", "whole") as file:
        file.seek(-5, 2)
        assert [await file.read(3), await file.read(), await file.read()] == [b"\4\4e", b"nd", b""]
    assert await blob.get("b-1", "half") is None


def test_the_sync_client_opens_an_object_as_a_python_file(tmp_path):
    loop = Loop()
    nodes = Nodes(tmp_path)
    loop.run(nodes.__aenter__())
    blob = SyncBlob(loop.run(nodes.engine_host("n1").client()).blob, loop)
    blob.create("b-1")
    with blob.open("b-1", "k", "w") as file:
        json.dump({"ü": list(range(9))}, file, ensure_ascii=False)
    with blob.open("b-1", "k", "r") as file:
        assert json.load(file) == {"ü": list(range(9))}
    with pytest.raises(Interrupted), blob.open("b-1", "half", "w") as file:
        file.write("x")
        raise Interrupted
    blob.open("b-1", "half", "wb").write(b"forgotten")
    for mode in ("r+", "rb+", "rw", "wx", "a", ""):
        with pytest.raises(InvalidArgument, match="must be r, w, rb or wb"):
            blob.open("b-1", "k", mode)
    assert [entry.key for entry in blob.scan("b-1")] == ["k"]
    loop.run(nodes.__aexit__())
    loop.stop()


async def test_listing_and_deleting_work_across_pages_and_batches(nodes, monkeypatch):
    monkeypatch.setattr("tenfold.client.blob.store.PAGE_SIZE", 2)
    monkeypatch.setattr("tenfold.client.blob.store.DELETE_BATCH_SIZE", 2)
    blob = nodes.client()
    await blob.create("b-2", versions=True)
    for key in "abcab":
        await blob.put("b-2", key, key, meta={"m": key})
    await blob.update_metadata("b-2", "c", tags={"t": "1"})
    metadata = await blob.stat("b-2", "c")
    assert (metadata.meta, metadata.tags) == ({"m": "c"}, {"t": "1"})
    assert [entry.key async for entry in blob.scan("b-2")] == [*"abc"]
    assert [entry.key for entry in await blob.list("b-2", limit=2)] == [*"ab"]
    await blob.delete("b-2", "abc")  # a string is one key, and this one does not exist
    await blob.delete("b-2", [*"abc"])
    assert await blob.list("b-2") == []
    versions = [entry async for entry in blob.scan("b-2", versions=True)]
    assert [(entry.deleted, entry.latest) for entry in versions[:3]] == [(True, True), (False, False), (False, False)]
    await blob.delete("b-2", versions)
    await blob.drop("b-2")


async def test_a_lifecycle_or_notification_rule_replaces_the_one_for_the_same_keys(nodes):
    blob = nodes.client()
    await blob.expire("b-1", "tmp/", after=60)
    await blob.expire("b-1", unfinished=1)
    await blob.expire("b-1", "tmp/", after=30)
    await blob.notify("b-1", queue="jobs", suffix=".jpg", events=["created"])
    await blob.notify("b-1", queue="jobs")
    settings = await blob.settings("b-1")
    rules = {entry.prefix: (entry.gone_ms, entry.upload_gone_ms) for entry in settings.rules}
    assert rules == {"": (0, 1000), "tmp/": (30_000, 0)}
    assert [(entry.suffix, len(entry.events)) for entry in settings.notices] == [(".jpg", 1), ("", 3)]
    await blob.expire("b-1", "tmp/")
    await blob.notify("b-1", queue="jobs", off=True)
    settings = await blob.settings("b-1")
    assert (len(settings.rules), len(settings.notices), settings.encrypted) == (1, 0, True)


async def test_the_lifecycle_rules_for_all_keys_and_for_the_prefix_all_are_separate(nodes):
    blob = nodes.client()
    await blob.expire("b-1", after=60)
    await blob.expire("b-1", "all", after=30)
    rules = (await blob.settings("b-1")).rules
    assert {rule.prefix: rule.gone_ms for rule in rules} == {"": 60_000, "all": 30_000}
    assert len({rule.id for rule in rules}) == 2
    await blob.expire("b-1", "all")
    assert [rule.prefix for rule in (await blob.settings("b-1")).rules] == [""]


async def test_an_interrupted_master_key_rotation_can_be_repeated(nodes, tmp_path, monkeypatch):
    blob = nodes.client()
    keys = MasterKeys(tmp_path / "master-keys")
    await blob.put("b-1", "k", DATA)
    (old,) = keys.names
    late = await blob.upload_body("b-1", single_block(b"late"))
    with monkeypatch.context() as interrupted, pytest.raises(Interrupted):
        interrupted.setattr(MasterKeys, "remove", lambda *_: interrupt_at(0)(0, 0))
        await rotate_local_cluster(blob, tmp_path, 1)
    assert await rotate_local_cluster(blob, tmp_path, 1) == (keys.names[-1], 0)
    assert old not in keys.names and len(keys.names) == 1
    with pytest.raises(TenfoldError, match="SlowDown: the master key was replaced"):
        await blob.execute(BlobOp.PUT, "b-1", key="late", size=4, bodies=[late])
    assert await blob.get("b-1", "k") == DATA


@pytest.mark.parametrize("earlier_writes", [0, 1], ids=["before retiring", "with a resealed key in hand"])
async def test_a_rotation_that_was_suspended_during_two_others_ends_and_loses_no_key(nodes, tmp_path, earlier_writes):
    blob, suspended = nodes.client(), nodes.client()
    await blob.put("b-1", "k", DATA)
    run, writes = suspended.run, itertools.count()

    async def run_after_two_rotations(*ops, **options):
        number = next(writes)
        assert number < 10, "the rotation does not end"
        for _ in range(2 if number == earlier_writes else 0):
            await rotate_local_cluster(blob, tmp_path, 1)
        return await run(*ops, **options)

    suspended.run = run_after_two_rotations
    name, count = await rotate_local_cluster(suspended, tmp_path, 1)
    assert ([name], count) == (MasterKeys(tmp_path / "master-keys").names, 0)
    assert await blob.get("b-1", "k") == DATA


async def test_concurrent_changes_to_the_rules_of_a_bucket_all_take_effect(nodes, monkeypatch):
    blob = nodes.client()
    read_settings = blob._read_settings

    async def read_and_yield(bucket):
        settings = await read_settings(bucket)
        await asyncio.sleep(0)
        return settings

    monkeypatch.setattr(blob, "_read_settings", read_and_yield)
    names = ["a", "b", "c"]
    await asyncio.gather(*(blob.expire("b-1", name, after=60) for name in names))
    await asyncio.gather(*(blob.notify("b-1", queue=name) for name in names))
    settings = await read_settings("b-1")
    assert sorted(rule.prefix for rule in settings.rules) == sorted(rule.queue for rule in settings.notices) == names


def test_a_second_download_to_the_same_path_is_refused_and_leaves_the_first_intact(tmp_path):
    path = tmp_path / "download"
    with files._open_download_target(path, BlobObject(), files.PartialFiles()) as first:
        first.write(b"data")
        with (
            pytest.raises(TenfoldError, match="another download"),
            files._open_download_target(path, BlobObject(), files.PartialFiles()),
        ):
            pass
    assert path.read_bytes() == b"data"


async def test_a_file_system_with_coarse_times_keeps_an_unchanged_download(nodes, tmp_path, monkeypatch):
    blob, source, copy, utime = nodes.client(), tmp_path / "source", tmp_path / "copy", os.utime
    source.write_bytes(b"data")
    utime(source, ns=(0, 7_500_000_000))
    await blob.upload_file(source, "b-1", "k")
    await blob.download_file("b-1", "k", copy)
    copy.write_bytes(b"mine")
    utime(copy, ns=(0, 6_000_000_000))
    with monkeypatch.context() as fat:
        fat.setattr(os, "utime", lambda path, ns: utime(path, ns=tuple(time - time % 2_000_000_000 for time in ns)))
        await blob.download_file("b-1", "k", copy, if_changed=True)
    assert copy.read_bytes() == b"mine", "its time is the object's, as such a file system stores it"
    await blob.download_file("b-1", "k", copy, if_changed=True)
    assert copy.read_bytes() == b"data", "with exact times, it is another file"
