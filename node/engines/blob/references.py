"""Counts the references to the blob store's data, in the same commits that create and delete objects.

A *body* is the data of one PUT or of one part of a multipart upload. Its name is unique, and contains the time at which
the client started to write it. The data is in *chunk files* on the nodes' disks, outside the Raft log.

The client writes the chunk files before it commits, so a file without a reference may be abandoned or may still be
committed. The *floor*, a timestamp that only rises, tells these cases apart:

1. A commit is refused if its body was started before the floor. The floor is a row, so the Raft log orders its
   changes with the commits.
2. A body is garbage if its count has dropped to zero, or if it has no count and was started before the floor.
3. Only a commit that finds a body referenced may add a reference to it (a copy).

A body that is garbage therefore stays garbage, however late a node acts on that answer. Clocks affect only how long
garbage is kept. They never cause a referenced body to be removed.

Tables:

- `need`: the reference count (`uses`) of each body, and the time of its last decrement (`dropped`).
- `small`: the data of inline bodies, which are too small to get chunk files.
- `secret`: the key of each encrypted body. It is *sealed*, that is, encrypted with a master key.
- `retired`: the master keys that must not be used any more.
- `floor`: one row with the floor.

This module also prunes `upload`, the table of multipart uploads (multipart.py). There, `done` is the result of a
completed upload, and `made` is the time of its completion, or until then that of its start.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.chunks import start_ms_of_body
from tenfold.node.engines.blob.indexes import UPLOAD_STATES
from tenfold.node.engines.database.base import CallContext
from tenfold.node.engines.database.cluster_time import confirmed_now_ms
from tenfold.proto.gen.blob_pb2 import BlobAnswer, BlobBody, BlobOp, BlobQuery, BlobResult

UPLOAD_GRACE_MS = 86_400_000
"""How far the floor stays behind cluster time. This is how long the upload of one body may take."""
PRUNED_ROWS_MAX = 1000
"""How many rows of a table one FLOOR operation deletes."""
FAR_FUTURE_MS = 86_400_000
"""A body that was started this long after the floor has a wrong time, and pruning must not wait for it."""
JSON_LIST = "(SELECT value FROM json_each(?))"
"""A list of names as one SQL parameter. An object may have 10,000 bodies, and a statement for each would be slow."""


def s3_error(name: str, message: str) -> TenfoldError:
    """Return the error that refuses an operation. `name` is S3's error code."""
    return TenfoldError(Code.CONDITION_FAILED, f"{name}: {message}")


class BodyReferences:
    """The part of the blob store that manages bodies. It is a mixin of `Store` (store.py).

    `floor`, `garbage`, `dropped`, `sealed` and `seal` each handle the kind of request that has their name.
    """

    schema = """
        CREATE TABLE need(body TEXT PRIMARY KEY, uses INTEGER, dropped INTEGER) WITHOUT ROWID;
        CREATE INDEX need_dropped ON need(dropped) WHERE uses=0;
        CREATE TABLE small(body TEXT PRIMARY KEY, bytes BLOB);
        CREATE TABLE secret(body TEXT PRIMARY KEY, key BLOB, master TEXT) WITHOUT ROWID;
        CREATE INDEX secret_master ON secret(master);
        CREATE TABLE retired(master TEXT PRIMARY KEY) WITHOUT ROWID;
        CREATE TABLE floor(ms INTEGER);
        INSERT INTO floor VALUES(0)"""
    _sql: Callable[..., Any]
    """Executes an SQL statement with its parameters, and returns a cursor. `Store` inherits it from `BaseStore`."""

    def register_body(self, body: BlobBody) -> BlobBody:
        """Count the first reference to an uploaded body.

        Returns the body as an object stores it, without the inline data and the key. Those have their own tables, so
        that copies share them.

        Raises SlowDown, which makes the client upload the data again, if the body was started before the floor, is
        already registered, or has a key that is sealed with a retired master key.
        """
        if start_ms_of_body(body.name) < self.floor_ms or self.is_registered(body.name):
            raise s3_error(
                "SlowDown", "the upload took longer than the grace period of garbage collection; upload the data again"
            )
        if body.key and self._sql("SELECT 1 FROM retired WHERE master=?", (body.master,)).fetchone():
            raise s3_error("SlowDown", "the master key was replaced during the upload; upload the data again")
        self._sql("INSERT INTO need VALUES(?,1,0)", (body.name,))
        if body.small:  # The inline data.
            self._sql("INSERT INTO small VALUES(?,?)", (body.name, body.small))
        if body.key:
            self._sql("INSERT INTO secret VALUES(?,?,?)", (body.name, body.key, body.master))
        return BlobBody(name=body.name, size=body.size, coding=body.coding, customer_salt=body.customer_salt)

    def is_registered(self, body: str) -> bool:
        """Return whether a body has a count, which may be zero."""
        return self._sql("SELECT 1 FROM need WHERE body=?", (body,)).fetchone() is not None

    def add_references(self, bodies: Iterable[BlobBody]) -> None:
        """Count one more reference to each body of an object. No object has the same body twice.

        Every body must still be referenced. Otherwise it is garbage, and its chunk files may already be gone.
        """
        self._sql(f"UPDATE need SET uses=uses+1 WHERE body IN {JSON_LIST}", (_names_as_json(bodies),))

    def drop_references(self, bodies: Iterable[BlobBody], now_ms: int) -> None:
        """Remove one reference from each body. With the last one, its inline data and its key are deleted."""
        names = _names_as_json(bodies)
        self._sql(f"UPDATE need SET uses=uses-1, dropped=? WHERE body IN {JSON_LIST}", (now_ms, names))
        unreferenced = f"(SELECT body FROM need WHERE body IN {JSON_LIST} AND uses=0)"
        for table in ("small", "secret"):
            self._sql(f"DELETE FROM {table} WHERE body IN {unreferenced}", (names,))

    def are_encrypted(self, bodies: Sequence[BlobBody]) -> bool:
        """Return whether every one of the bodies has a key."""
        names = _names_as_json(bodies)
        (count,) = self._sql(f"SELECT count(*) FROM secret WHERE body IN {JSON_LIST}", (names,)).fetchone()
        return bool(count == len(bodies))

    def fill_in_bodies(self, bodies: Sequence[BlobBody], *, brief: bool = False) -> None:
        """Set the sealed key and, unless `brief`, the inline data of each body, in place, so that it can be read."""
        names = _names_as_json(bodies)
        inline_data: dict[str, bytes] = {}
        if not brief:
            inline_data = dict(self._sql(f"SELECT body, bytes FROM small WHERE body IN {JSON_LIST}", (names,)))
        rows = self._sql(f"SELECT body, key, master FROM secret WHERE body IN {JSON_LIST}", (names,))
        keys = {name: (key, master) for name, key, master in rows}
        if not inline_data and not keys:
            return
        for body in bodies:
            body.small = inline_data.get(body.name, b"")
            body.key, body.master = keys.get(body.name, (b"", ""))

    # -- garbage collection --------------------------------------------------------------------------------------------

    @property
    def floor_ms(self) -> int:
        """The floor: a body whose upload started before this time can no longer be committed."""
        floor_ms: int = self._sql("SELECT ms FROM floor").fetchone()[0]
        return floor_ms

    def floor(self, request: BlobOp | BlobQuery, call: CallContext) -> BlobResult | BlobAnswer:
        """Handle both the query and the operation of the kind FLOOR, which are dispatched to the same method name.

        The query returns the floor, and the operation advances it to `request.ms`, as far as cluster time allows.
        """
        if isinstance(request, BlobQuery):
            return BlobAnswer(floor_ms=self.floor_ms)
        now_ms = confirmed_now_ms(self._sql, request.ms + UPLOAD_GRACE_MS)
        return self._advance_floor(min(request.ms, now_ms - UPLOAD_GRACE_MS))

    def _advance_floor(self, time_ms: int) -> BlobResult:
        """Raise the floor to `time_ms`, unless it is already higher, and prune a batch of the rows that are older.

        The result's `left` says that more such rows may remain.
        """
        self._sql("UPDATE floor SET ms=max(ms, ?)", (time_ms,))
        floor_ms = self.floor_ms
        pruned_bodies = self._prune_zero_counts(floor_ms)
        pruned_uploads = self._prune_completed_uploads(floor_ms)
        has_more = pruned_bodies == PRUNED_ROWS_MAX or pruned_uploads == PRUNED_ROWS_MAX
        return BlobResult(left=has_more)

    def _prune_zero_counts(self, floor_ms: int) -> int:
        """Delete a batch of the zero counts of bodies that were started before the floor, and return how many.

        Such a body is still garbage without its count. Only the counts that reached zero first are examined. If those
        are too young, the later ones wait until the floor has passed them.
        """
        unreferenced = self._sql("SELECT body FROM need WHERE uses=0 ORDER BY dropped")
        candidates = (body for (body,) in unreferenced if start_ms_of_body(body) < floor_ms + FAR_FUTURE_MS)
        batch: list[str] = []
        for body in islice(candidates, 2 * PRUNED_ROWS_MAX):
            if start_ms_of_body(body) < floor_ms and len(batch) < PRUNED_ROWS_MAX:
                batch.append(body)
        unreferenced.close()
        for body in batch:
            self._sql("DELETE FROM need WHERE body=?", (body,))
        return len(batch)

    def _prune_completed_uploads(self, floor_ms: int) -> int:
        """Delete a batch of the multipart uploads that were completed before the floor, and return how many.

        The row of a completed upload is kept only to answer a client that retries the completion.
        """
        if UPLOAD_STATES.is_complete(self._sql):
            completed = "SELECT id FROM completed_upload WHERE made<? LIMIT ?"
        else:
            completed = "SELECT id FROM upload WHERE done IS NOT NULL AND made<? LIMIT ?"
        deleted = self._sql(f"DELETE FROM upload WHERE id IN ({completed}) RETURNING 1", (floor_ms, PRUNED_ROWS_MAX))
        return len(deleted.fetchall())

    def garbage(self, query: BlobQuery, call: CallContext) -> BlobAnswer:
        """Return the names in `query.bodies` that are garbage. Callers must use a linearizable query."""
        floor_ms = self.floor_ms
        bodies = list(query.bodies)
        counts = dict(self._sql(f"SELECT body, uses FROM need WHERE body IN {JSON_LIST}", (json.dumps(bodies),)))

        def is_garbage(body: str) -> bool:
            if body in counts:
                return bool(counts[body] == 0)
            return start_ms_of_body(body) < floor_ms

        return BlobAnswer(garbage=filter(is_garbage, bodies))

    def dropped(self, query: BlobQuery, call: CallContext) -> BlobAnswer:
        """Return the floor, and up to `query.count` bodies in the order in which they lost their last reference.

        With a count of 0, this skips to the latest such time.
        """
        statement = """SELECT body, dropped FROM need WHERE uses=0 AND (dropped, body)>(?, ?)
                       ORDER BY dropped, body LIMIT ?"""
        count = min(query.count, PRUNED_ROWS_MAX)
        times_ms = dict(self._sql(statement, (query.dropped_ms, query.after, count)))
        more = 0 < count == len(times_ms)
        (latest_ms,) = self._sql("SELECT coalesce(max(dropped), 0) FROM need WHERE uses=0").fetchone()
        dropped_ms = max(times_ms.values()) if more else latest_ms
        return BlobAnswer(garbage=list(times_ms), more=more, dropped_ms=dropped_ms, floor_ms=self.floor_ms)

    # -- rotation of the master key ------------------------------------------------------------------------------------

    def sealed(self, query: BlobQuery, call: CallContext) -> BlobAnswer:
        """Return up to `query.count` keys that are sealed with a master key other than `query.master`."""
        select = "SELECT body, key, master FROM secret WHERE master"  # SQLite uses no index for `<>`.
        rows = self._sql(f"{select}<?1 UNION ALL {select}>?1 LIMIT ?2", (query.master, query.count))
        return BlobAnswer(sealed=[BlobBody(name=body, key=key, master=master) for body, key, master in rows])

    def seal(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Retire the master keys in `op.fields`, and store the resealed keys of `op.bodies`."""
        for master in op.fields:
            self._sql("INSERT OR IGNORE INTO retired VALUES(?)", (master,))
        for body in op.bodies:
            self._sql("UPDATE secret SET key=?, master=? WHERE body=?", (body.key, body.master, body.name))
        return BlobResult()


def _names_as_json(bodies: Iterable[BlobBody]) -> str:
    """Return the names of the bodies as a JSON array, which is the parameter of `JSON_LIST`."""
    return json.dumps([body.name for body in bodies])
