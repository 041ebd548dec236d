"""Planted bugs in the garbage collection of blobs and in their chunk files.

The keyword arguments of `plant` select the simulation that finds the bug. The fault profile "in the dark" consists
mostly of power cuts.

A body is the data of one upload. The client stores it in chunk files on the nodes and then commits the object that
refers to it. `BodyReferences` counts those references, and garbage collection deletes the bodies that have none.
"""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from tenfold.chaos.selftest.bugs.patch import collect_bugs, inject_bug, plant
from tenfold.client.blob import chunk_upload, sources
from tenfold.client.blob.coding import ErasureCode
from tenfold.client.blob.operations import BlobOperations
from tenfold.client.core.user_threads import UserThreads
from tenfold.cluster.blobs.redundancy import Layout
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.formats.chunks import BLOCK_BYTES
from tenfold.node.engines.blob import handover
from tenfold.node.engines.blob.bucket_settings import read_settings
from tenfold.node.engines.blob.chunk_service import ChunkService
from tenfold.node.engines.blob.objects import Objects
from tenfold.node.engines.blob.references import BodyReferences
from tenfold.node.engines.blob.repair import Repairer
from tenfold.node.engines.blob.requests import CopyObject, ListObjects, OpContext, PutObject, WriteConditions
from tenfold.node.engines.blob.survey import Survey
from tenfold.node.engines.blob.versions import ObjectVersions
from tenfold.node.storage import chunks
from tenfold.proto.gen.blob_pb2 import BlobAnswer, BlobBody, BlobObject, BlobResult, Chunks, ListChunks

ORIGINAL_PUT = Objects.put
ORIGINAL_READ_FILE = sources.read_file
ORIGINAL_COPY = Objects.copy
ORIGINAL_CHECK_WRITE_CONDITIONS = ObjectVersions.check_write_conditions
ORIGINAL_POLL = Repairer._poll
ORIGINAL_CONFIRM = handover.Handover._confirm
ORIGINAL_LIST_CHUNKS = ChunkService.list
ORIGINAL_LIST = Objects.list
ORIGINAL_REGISTER_BODY = BodyReferences.register_body
UNCHECKED_REPAIR = "Only `blob-repaired` notices it, by inspecting the files of real nodes."


@plant(BodyReferences, "add_references", workload="blob")
def copies_need_nothing(references: BodyReferences, bodies: Iterable[BlobBody]) -> None:
    """A copy shares another object's data without adding a reference."""


@plant(BodyReferences, "register_body", workload="blob")
def late_uploads_are_taken(references: BodyReferences, body: BlobBody) -> BlobBody:
    """A commit accepts an upload so old that it may have been garbage-collected.

    The floor is the time before which uncommitted uploads may be deleted. The bug ignores it.
    """
    floor_ms = references.floor_ms
    references._sql("UPDATE floor SET ms=0")
    try:
        return ORIGINAL_REGISTER_BODY(references, body)
    finally:
        references._sql("UPDATE floor SET ms=?", (floor_ms,))


@plant(BodyReferences, "select_garbage", workload="blob")
def uploads_are_garbage(references: BodyReferences, bodies: list[str]) -> list[str]:
    """Uncommitted uploads are garbage-collected without waiting."""
    return [body for body in bodies if not references.is_registered(body)]


@plant(chunk_upload.ChunkUpload, "wait_durable", workload="blob", profile="in the dark")
async def commits_do_not_wait(upload: chunk_upload.ChunkUpload) -> None:
    """An object is committed before a majority has its data on disk."""
    upload.end()  # The real method goes on to wait for the nodes.


@plant(chunks.ChunkWriter, "finish", workload="blob", profile="in the dark")
def chunks_are_not_synced(writer: chunks.ChunkWriter) -> None:
    """A chunk file gets its name before its bytes are durable."""
    footer = chunks.FOOTER.pack(len(writer._checksums), chunks.FORMAT)
    writer._folder.append(writer._temporary_name, b"".join(writer._checksums) + footer)
    writer._folder.rename(writer._temporary_name, writer._name)


@plant(chunks, "xxh3_64_digest", workload="blob", faults="flip")
def checksums_say_nothing(block: bytes) -> bytes:
    """All blocks have the same checksum, so that a damaged copy is served."""
    return bytes(8)


@plant(Repairer, "_fetch_file", needs_processes=UNCHECKED_REPAIR)
async def files_are_never_repaired(repairer: Repairer, name: str, survey: Survey) -> None:
    """A node does not fetch the files that it lacks."""


@plant(Repairer, "_poll", needs_processes=UNCHECKED_REPAIR)
async def missed_files_stay_missing(repairer: Repairer, survey: Survey, node: str, fetch_at_s: float) -> bool:
    """A node that returns with its files fetches only those that its peers get from then on."""
    has_returned = vars(repairer).setdefault("has_returned", bool(repairer._chunks.names))
    missing = repairer._missing.copy()
    is_complete = await ORIGINAL_POLL(repairer, survey, node, fetch_at_s)
    if has_returned and node != repairer._node and node not in repairer._scanned:
        repairer._missing = missing
    return is_complete


@plant(ErasureCode, "reconstruct", needs_processes=UNCHECKED_REPAIR)
def parity_is_rebuilt_as_data(code: ErasureCode, number: int, blocks: Sequence[bytes]) -> bytes:
    """A lost parity fragment is replaced by a copy of a data fragment."""
    return code.encode(code.decode(blocks))[number % code.data_fragments]


@plant(handover.Handover, "_confirm", workload="blob", faults="members")
async def fragments_pile_up(
    mover: handover.Handover, targets: Mapping[str, Layout], survey: Survey, epoch: int, *, verify: bool
) -> dict[str, Layout]:
    """A fragment is removed once its new node has it, although that node still has another one's only copy."""
    alone = {name: {name: target[name]} for name, target in targets.items()}
    return await ORIGINAL_CONFIRM(mover, alone, survey, epoch, verify=verify)


@plant(handover, "is_complete", workload="blob", faults="members")
def moves_do_not_wait(target: Layout, present: Layout) -> bool:
    """A misplaced file is removed before the nodes on which it belongs have it."""
    return True


@plant(ChunkService, "list", needs_processes=UNCHECKED_REPAIR)
async def empty_disks_sleep(service: ChunkService, request: ListChunks, context: object = None) -> Chunks:
    """A node without files starts its repair only when a client uploads one."""
    return await ORIGINAL_LIST_CHUNKS(service, request) if service.in_use.is_set() else Chunks()


@plant(ObjectVersions, "check_write_conditions", workload="blob")
def blobs_ignore_conditions(versions: ObjectVersions, bucket: str, key: str, conditions: WriteConditions) -> None:
    """A conditional write always succeeds."""


@plant(ObjectVersions, "check_write_conditions", workload="blob")
def blob_if_etag_on_deleted_object(
    versions: ObjectVersions, bucket: str, key: str, conditions: WriteConditions
) -> None:
    """A put with `if_etag` succeeds if the object has been deleted."""
    if versions.find(bucket, key) is not None:
        ORIGINAL_CHECK_WRITE_CONDITIONS(versions, bucket, key, conditions)


@plant(Objects, "put", found_by="blob-conforms")
def objects_lose_their_end(objects: Objects, op: PutObject, context: OpContext) -> BlobResult:
    """An object of several blocks lacks its last byte."""
    if op.size > BLOCK_BYTES:
        op.size -= 1
    return ORIGINAL_PUT(objects, op, context)


@plant(Objects, "copy", found_by="blob-conforms")
def blob_copy_onto_itself_loses_data(objects: Objects, op: CopyObject, context: OpContext) -> BlobResult:
    """Copying an object onto itself drops the last reference to its data."""
    is_same_key = (op.source.bucket, op.source.key) == (context.bucket, op.key)
    if not is_same_key or read_settings(objects._sql, context.bucket).versioning:
        return ORIGINAL_COPY(objects, op, context)
    with inject_bug(copies_need_nothing):
        return ORIGINAL_COPY(objects, op, context)


@plant(Objects, "list", found_by="blob-listed")
def listings_are_cached(objects: Objects, query: ListObjects) -> BlobAnswer:
    """A repeated listing returns its first answer."""
    answers: dict[str, BlobAnswer] = objects.__dict__.setdefault("_listings", {})
    return answers.setdefault(repr(query), ORIGINAL_LIST(objects, query))


@plant(BlobOperations, "_read_with_retries", found_by="blob-long-calls")
async def downloads_end_at_errors(
    blobs: BlobOperations, record: BlobObject, start: int = 0, end: int | None = None
) -> AsyncIterator[bytes]:
    """A download takes a block that no node sends for the end of the object."""
    with suppress(TenfoldError):
        async for block in blobs.read_blocks(record, start, end):
            yield block


@plant(sources, "read_file", found_by="blob-long-calls")
def retries_do_not_rewind(file: Any, threads: UserThreads, start: int | None = None) -> AsyncIterator[bytes]:
    """A retried upload stores only what the failed attempt had not read from its file."""
    return ORIGINAL_READ_FILE(file, threads)


BUGS = collect_bugs(vars())
