"""Repeating `blob cp` or `kv load` never changes data that the user did not mean."""

import os
from unittest.mock import patch

import pytest
import typer

from tenfold.client.cli.commands.blob.copying import plan_copies, run_copies
from tenfold.client.cli.commands.kv.records import RecordFile, refuse_leftover_lines
from tenfold.client.cli.output import Failure
from tenfold.cluster.errors import Code, InvalidArgument, TenfoldError
from tests.node.blob_cluster import BlobCluster

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


async def test_a_source_that_is_a_path_and_a_bucket_needs_its_direction(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with BlobCluster(tmp_path / "nodes", nodes=1, replicas=1) as world, world.client() as client:

        async def plan(source, target):
            return [copy.run.func.__name__ for copy in await plan_copies(client.blob, source, target, recursive=True)]

        await client.blob.create("reports")
        await client.blob.put("reports", "may.txt", "final")
        assert await plan("reports", "reports") == ["download"]
        (tmp_path / "reports/may.txt").write_text("draft")
        for source, target in ("reports", "reports"), ("reports/may.txt", "s3://reports/copy"):
            with pytest.raises(typer.BadParameter, match=f"write ./{source} to upload .* or s3://{source} to copy"):
                await plan(source, target)
        assert await plan("s3://reports", "reports") == await plan("reports", "./reports") == ["download"]
        assert await plan("./reports", "reports") == ["upload_file"]
        (tmp_path / "reports").rename("no-bucket")
        assert await plan("no-bucket", "reports") == ["upload_file"]
        with pytest.raises(InvalidArgument, match="prefix: cannot be combined with `off`"):
            await client.blob.notify("reports", queue="jobs", prefix="may", off=True)


async def test_a_file_of_lines_is_not_loaded_over_a_longer_one(tmp_path):
    async with BlobCluster(tmp_path / "nodes", nodes=1, replicas=1) as world, world.client() as client:

        async def check(line_count, prefix="log"):
            (tmp_path / "file").write_text("line\n" * line_count)
            await refuse_leftover_lines(client.kv, RecordFile(tmp_path / "file", prefix, "lines", None))

        for key in "log/000000000001", "log/000000000003", "log/07", "logs/000000000009":
            await client.kv.put(key, "old")
        for line_count in 0, 2:
            with pytest.raises(Failure, match=f"has {line_count} lines, .* up to 3, .*kv delete --prefix log/`"):
                await check(line_count)
        await check(3)
        await check(4)
        await check(0, prefix="other")


async def test_small_files_share_commits_and_a_second_copy_skips_them(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "files").mkdir()
    for number in range(100):
        (tmp_path / f"files/{number}").write_text("content")
    async with BlobCluster(tmp_path / "nodes", nodes=1, replicas=1) as world, world.client() as client:

        async def log_entries():
            scan = client.kv.scan()
            await scan.page()
            return sum(scan.indexes.values())

        await client.blob.create("bucket")
        before = await log_entries()
        assert len(await run_copies(await plan_copies(client.blob, "./files", "bucket", recursive=True))) == 100
        assert await log_entries() - before < 8
        assert await run_copies(await plan_copies(client.blob, "./files", "bucket", recursive=True)) == []
        assert await run_copies(await plan_copies(client.blob, "bucket", "./back", recursive=True)) == [7] * 100


@pytest.mark.parametrize(("obstacle", "lookups"), [("", 0), ("large folder", 5), ("no right to list", 5)])
async def test_one_listing_finds_the_files_to_upload(tmp_path, monkeypatch, obstacle, lookups):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "files").mkdir()
    for name in "same", "also same", "longer", "touched":
        (tmp_path / "files" / name).write_text("x")
    async with BlobCluster(tmp_path / "nodes", nodes=1, replicas=1) as world, world.client() as client:
        store = client.blob._store

        async def upload():
            return sorted(await run_copies(await plan_copies(client.blob, "./files", "bucket/to", recursive=True)))

        async def refuse(*_, **__):
            raise TenfoldError(Code.PERMISSION_DENIED, "denied")
            yield

        await client.blob.create("bucket")
        assert await upload() == [1] * 4
        (tmp_path / "files/longer").write_text("xx")
        (tmp_path / "files/new").write_text("xxx")
        os.utime(tmp_path / "files/touched", (1, 1))
        for number in range(20 if obstacle == "large folder" else 0):
            await client.blob.put("bucket", f"to/{number}", b"")
        if obstacle == "no right to list":
            monkeypatch.setattr(store, "_scan", refuse)
        with patch.object(store, "find", wraps=store.find) as find:
            assert await upload() == [1, 2, 3]
        assert find.call_count == lookups


async def test_downloads_list_their_directory_once_and_remove_outdated_partial_files(tmp_path):
    target = tmp_path / "back"
    async with BlobCluster(tmp_path / "nodes", nodes=1, replicas=1) as world, world.client() as client:
        await client.blob.create("bucket")
        target.mkdir()
        for key in "abc":
            await client.blob.put("bucket", key, b"old")
            with pytest.raises(ZeroDivisionError):
                await client.blob.download_file("bucket", key, target / key, progress=lambda *_: 1 / 0)
            await client.blob.put("bucket", key, b"new")
        assert len(os.listdir(target)) == 3
        with patch.object(os, "listdir", wraps=os.listdir) as listdir:
            await run_copies(await plan_copies(client.blob, "s3://bucket", str(target), recursive=True))
        assert [call.args for call in listdir.call_args_list].count((target,)) == 1
        assert sorted(os.listdir(target)) == ["a", "b", "c"]
