"""Finds the objects that a recovered shard lists, but whose data does not survive.

A large object is stored outside its shard, as *chunks*. Each chunk needs one intact copy, or k of its k + m
erasure-coded fragments. An encrypted object also needs its master key.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from typing import NamedTuple, cast

from tenfold.client.blob.chunk_stores import CHUNK_STORE_ERRORS
from tenfold.client.blob.locations import files_of_body
from tenfold.cluster.formats.chunks import CHUNK_BYTES, INLINE_BYTES_MAX, files_of_same_chunk, files_required
from tenfold.cluster.ports import ReadView
from tenfold.node.backup.chunk_files import ChunkSource, list_chunk_files
from tenfold.node.engines.database.migrations import list_tables
from tenfold.node.engines.database.pages import AppliedPages, PageStore
from tenfold.node.engines.database.vfs import connect
from tenfold.proto.gen.blob_pb2 import BlobBody, BlobObject


class LostObject(NamedTuple):
    """One version of an object."""

    bucket: str
    key: str
    version: str


async def find_intact_files(source: ChunkSource) -> set[str]:
    """Read all chunk files of a node, and return the names of those whose checksums match."""
    intact = set()
    for name in await list_chunk_files([source]):
        with suppress(*CHUNK_STORE_ERRORS):
            async for _ in source.read_range(name, 0, CHUNK_BYTES):
                pass
            intact.add(name)
    return intact


def find_lost_objects(database: ReadView, files: set[str], master_keys: Collection[str]) -> list[LostObject]:
    """Return the objects in a shard's database that cannot be read with these chunk files and master keys."""
    with closing(connect(PageStore(AppliedPages(database)))) as connection:
        if "object" not in list_tables(connection):
            return []
        sealed = connection.execute("SELECT body, master FROM secret")
        without_key = {body for body, master in sealed if master not in master_keys}
        rows = connection.execute("SELECT bucket, key, version, rest FROM object")
        lost = []
        for bucket, key, version, rest in cast(Iterator[tuple[str, bytes, str, bytes]], rows):
            bodies = BlobObject.FromString(rest).bodies
            if any(body.name in without_key or not _has_enough_files(body, files) for body in bodies):
                lost.append(LostObject(bucket, key.decode(errors="replace"), version))
        return lost


def _has_enough_files(body: BlobBody, files: set[str]) -> bool:
    if body.size <= INLINE_BYTES_MAX:
        return True
    return all(
        len(files.intersection(files_of_same_chunk(file.name))) >= files_required(file.name)
        for file in files_of_body(body)
    )
