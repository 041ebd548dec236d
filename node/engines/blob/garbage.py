"""Removes the chunk files of a node that no object or upload references.

A *body* is the data of one upload, which is stored in chunk files. A shard's *floor* is a timestamp: a body that was
started before it can no longer be committed.

A body is *garbage* if its last reference is gone, or if it was never committed and was started before the floor. The
name of a chunk file identifies its body and the shard that counts the body's references. That shard decides whether the
body is garbage; references.py explains why its answer is final.

A *sweep* is one round of garbage collection. It first advances each shard's floor, so that abandoned uploads become
garbage too. The node reaches the shards through `Blob`, the ordinary client of the blob store.
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict

import structlog

from tenfold.client.blob import Blob
from tenfold.client.core.tasks import ClientClock
from tenfold.cluster.formats.chunks import body_of_file, shard_of_body
from tenfold.node.engines.background import log_and_skip_errors
from tenfold.node.engines.blob.chunk_service import ChunkService
from tenfold.proto.gen.blob_pb2 import BlobOp, BlobQuery

FLOOR_EVERY_S = 3600.0
"""How often a node advances the floor of each shard for which it has files."""
UPLOAD_GRACE_MS = 86_400_000
"""How far the floor stays behind the clock. This is how long the upload of one body may take."""
READER_GRACE_S = 50.0
"""How long garbage is kept after its deletion, and after a client last read any garbage on this node."""
READER_GRACE_MAX_S = 3600.0
"""How long a client can keep reading an object that was deleted meanwhile."""
BODIES_PER_QUERY = 200
"""A query of this size takes the shard a few milliseconds."""
NAMES_PER_YIELD = 500

log = structlog.get_logger("chunks")


class GarbageCollector:
    """Sweeps the chunk files of one node. What fails in one sweep is retried in the next."""

    def __init__(self, blob: Blob, chunks: ChunkService, clock: ClientClock) -> None:
        self._blob = blob
        self._chunks = chunks
        self._clock = clock
        self._floor_advanced_at_s: dict[int, float] = {}
        """When this node last advanced the floor, by shard."""
        self._garbage_since_s: dict[str, float] = {}
        """When this node learned that each file is garbage, on its own clock: an idle shard's clock stands still."""
        self._garbage_read_at_s = -math.inf
        """When a sweep last found that a client had read a garbage file."""

    async def sweep(self) -> int:
        """Advance the floors that are due, and remove the garbage whose grace period is over.

        Returns the number of files that were removed.
        """
        now_s = self._clock.monotonic()
        names = list(self._chunks.names)
        for shard in sorted({shard_of_body(name) for name in names}):
            advanced_at_s = self._floor_advanced_at_s.get(shard)
            if advanced_at_s is None or now_s - advanced_at_s >= FLOOR_EVERY_S:
                with log_and_skip_errors("cannot advance the garbage collection horizon", shard=shard):
                    await self._advance_floor(shard)
        garbage = await find_garbage(self._blob, names)
        self._garbage_since_s = {name: self._garbage_since_s.get(name, now_s) for name in names if name in garbage}
        grace_s = await self._choose_grace_s(garbage, now_s)
        expired = [name for name, since_s in self._garbage_since_s.items() if now_s - since_s >= grace_s]
        for name in expired:
            await self._chunks.remove(name)
        if expired:
            log.info("garbage collected", garbage=len(expired))
        return len(expired)

    async def _choose_grace_s(self, garbage: set[str], now_s: float) -> float:
        """Return how long garbage is kept, and note whether a client has read any since the last sweep.

        A client that reads one garbage file is downloading a deleted object, and may need any other one next. So all
        garbage is then kept much longer, unless the disk is nearly full.
        """
        if not garbage.isdisjoint(self._chunks.take_recently_read()):
            self._garbage_read_at_s = now_s
        has_reader = now_s - self._garbage_read_at_s < READER_GRACE_S
        if has_reader and not await self._chunks.is_low_on_space():
            return READER_GRACE_MAX_S
        return READER_GRACE_S

    async def _advance_floor(self, shard: int) -> None:
        """Raise the shard's floor to UPLOAD_GRACE_MS before now.

        Each FLOOR operation also deletes a batch of the metadata that the floor makes obsolete, so the operation is
        repeated until none is left.
        """
        # The first argument is the routing key. It is empty, because the shard is given explicitly.
        op = self._blob.op(b"", kind=BlobOp.FLOOR, ms=self._clock.wall_ms() - UPLOAD_GRACE_MS)
        while True:
            (result,) = await self._blob.run(op, shard=shard)
            has_more = result.left
            if not has_more:
                break
        self._floor_advanced_at_s[shard] = self._clock.monotonic()


async def find_garbage(blob: Blob, names: list[str]) -> set[str]:
    """Return the chunk files among `names` that are garbage. The files of a shard that does not answer are left out."""
    bodies_by_shard: dict[int, dict[str, None]] = defaultdict(dict)  # the inner dicts are ordered sets
    for index, name in enumerate(names):
        await yield_periodically(index)
        bodies_by_shard[shard_of_body(name)][body_of_file(name)] = None
    garbage_bodies: set[str] = set()
    for shard, unique_bodies in bodies_by_shard.items():
        bodies = list(unique_bodies)
        with log_and_skip_errors("cannot determine which chunks are garbage", shard=shard):
            for start in range(0, len(bodies), BODIES_PER_QUERY):
                batch = bodies[start : start + BODIES_PER_QUERY]
                query = blob.query(b"", kind=BlobQuery.GARBAGE, bodies=batch)  # `shard` replaces the routing key.
                garbage_bodies.update((await blob.ask(query, shard=shard)).garbage)
    return {name for name in names if body_of_file(name) in garbage_bodies}


async def yield_periodically(index: int) -> None:
    """Let the node's other tasks run after every NAMES_PER_YIELD iterations of a loop, whose counter is `index`."""
    if index % NAMES_PER_YIELD == NAMES_PER_YIELD - 1:
        await asyncio.sleep(0)
