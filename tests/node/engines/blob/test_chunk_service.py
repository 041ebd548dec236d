"""The index of a node's chunk files agrees with its folder."""

import asyncio
import errno
from unittest.mock import patch

import pytest

from tenfold.client.blob.bodies import single_block
from tenfold.cluster.errors import Unavailable
from tenfold.node.engines.blob.chunk_service import ChunkService, Removal
from tenfold.node.storage.chunks import ChunkFiles
from tenfold.node.storage.folder import RealFolder
from tenfold.proto.gen.blob_pb2 import Block

CHUNK = "1-1-1.0"


async def test_a_write_is_refused_without_touching_a_disk_that_hangs(tmp_path):
    service = ChunkService(ChunkFiles(RealFolder(tmp_path / "chunks")), tmp_path / "master-keys", run_blocking=None)
    service.hang = lambda: "its disk hangs"
    with pytest.raises(Unavailable, match="its disk hangs"):
        await service.write_file(CHUNK, blocks=None)


@pytest.mark.virtual_time
async def test_a_write_in_progress_fails_once_the_disk_is_known_to_hang(tmp_path):
    async def run_blocking(function, *arguments):
        service.hang = lambda: "its disk hangs"
        await asyncio.Event().wait()

    async def requests():
        yield Block(chunk=CHUNK, data=b"data")

    service = ChunkService(ChunkFiles(RealFolder(tmp_path / "chunks")), tmp_path / "master-keys", run_blocking)
    with pytest.raises(Unavailable, match="its disk hangs"):
        async with asyncio.timeout(1):
            async for _receipt in service.write(requests(), None):
                pass


async def test_a_file_that_is_finished_during_a_rescan_is_not_lost(tmp_path):
    files = ChunkFiles(RealFolder(tmp_path / "chunks"))
    listed = asyncio.Event()

    async def run_blocking(function, *arguments):
        """Hold the folder's listing back until the write has ended."""
        result = function(*arguments)
        if function == files.names:
            listed.set()
            await writing
        return result

    async def blocks():
        await listed.wait()
        yield b"data"

    service = ChunkService(files, tmp_path / "master-keys", run_blocking)
    writing = asyncio.create_task(service.write_file(CHUNK, blocks()))
    async with asyncio.timeout(30):
        while not service.busy:
            await asyncio.sleep(0)
        await service.rescan()
    assert CHUNK in service.names and not service.lost


async def test_a_file_that_the_disk_fails_to_remove_is_found_again_and_removed_later(tmp_path):
    files = ChunkFiles(RealFolder(tmp_path / "chunks"))
    service = ChunkService(files, tmp_path / "master-keys", asyncio.to_thread)
    await service.write_file(CHUNK, single_block(b"data"))
    with patch.object(files, "remove", side_effect=OSError(errno.EIO, "I/O error")):
        assert not await service.remove(CHUNK, Removal.GARBAGE)
    await service.rescan()
    assert await service.remove(CHUNK, Removal.GARBAGE)


async def test_a_small_file_takes_one_call_on_a_thread(tmp_path):
    calls = []

    async def run_blocking(function, *arguments):
        calls.append(function)
        return function(*arguments)

    files = ChunkFiles(RealFolder(tmp_path / "chunks"))
    await ChunkService(files, tmp_path / "master-keys", run_blocking).write_file(CHUNK, single_block(b"data"))
    assert len(calls) == 1 and files.read_blocks(CHUNK, 0, 1) == [b"data"]
