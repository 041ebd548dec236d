"""Repeating `blob cp` or `kv load` never changes data that the user did not mean."""

import pytest
import typer

from tenfold.client.cli.commands.blob.copying import plan_copies, run_copies
from tenfold.client.cli.commands.kv.records import RecordFile, refuse_leftover_lines
from tenfold.client.cli.output import Failure
from tenfold.cluster.errors import InvalidArgument
from tests.node.blob_cluster import BlobCluster

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


async def test_a_source_that_is_a_path_and_a_bucket_needs_its_direction(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with BlobCluster(tmp_path / "nodes", nodes=1, replicas=1) as world, world.client() as client:

        async def plan(source, target):
            return [copy.run.func.__name__ for copy in await plan_copies(client.blob, source, target, recursive=True)]

        await client.blob.create("reports")
        await client.blob.put("reports", "may.txt", "final")
        assert await plan("reports", "reports") == ["download_file"]
        (tmp_path / "reports/may.txt").write_text("draft")
        for source, target in ("reports", "reports"), ("reports/may.txt", "s3://reports/copy"):
            with pytest.raises(typer.BadParameter, match=f"write ./{source} to upload .* or s3://{source} to copy"):
                await plan(source, target)
        assert await plan("s3://reports", "reports") == await plan("reports", "./reports") == ["download_file"]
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
