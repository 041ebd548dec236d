"""The metadata of buckets and objects, in the SQLite database of a shard. Each bucket lives in one shard.

One commit changes an object, the reference counts of its data (references.py) and the outbox with its event
notifications (events.py). The data itself is in chunk files, which this module never touches. The *outbox* is a table
of messages that are delivered to other shards after the commit.

Some names are short because they are part of the released client API or of the stored schema:

- The operations `make` and `empty` create and delete a bucket, and `describe` replaces an object's description.
- `about` is that description: headers, user metadata, tags and checksums. `made` is a creation time.
- A *body* is the data of one PUT or of one part of a multipart upload. A `marker` is a delete marker.
- `age` orders the versions of a key: the newest has the lowest. The column `rest` holds the description and the list
  of bodies (versions.py).
- In a result, `told` means that an event notification is in the outbox, and `left` that work remains.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter

from google.protobuf.message import Message

from tenfold.cluster.errors import invalid
from tenfold.node.engines.blob import object_lock
from tenfold.node.engines.blob.deleted_buckets import DELETED_BUCKETS, DeletedBuckets
from tenfold.node.engines.blob.events import send_test_events
from tenfold.node.engines.blob.generations import check_conditions
from tenfold.node.engines.blob.indexes import CURRENT_OBJECTS, NULL_VERSIONS, UPLOAD_STATES
from tenfold.node.engines.blob.lifecycle import expired_versions, next_covered_key
from tenfold.node.engines.blob.listing import Row, read_page
from tenfold.node.engines.blob.references import BodyReferences, s3_error
from tenfold.node.engines.blob.versions import AGE_MIN, NULL_VERSION, SELECT_VERSIONS, object_from_row, serialize_rest
from tenfold.node.engines.database.base import BaseStore, CallContext
from tenfold.node.engines.database.cluster_time import confirmed_now_ms
from tenfold.proto.gen.blob_pb2 import (
    BlobAnswer,
    BlobObject,
    BlobOp,
    BlobQuery,
    BlobResult,
    BlobSettings,
    BlobTarget,
)
from tenfold.proto.gen.txn_pb2 import TxnOp

VERSIONS_PER_STEP = 200
"""How many versions one EXPIRE operation examines."""
DESCRIPTIVE_FIELDS = ("headers", "meta", "tags", "checksums")
"""The fields that DESCRIBE replaces if it names none. The others, such as the ACL and the lock, must be named."""
SHARD_LOCK = b"blob\0"
"""The transaction lock on all buckets of the shard. It is the lock name of the empty key, which no bucket has."""
# The two modes of a lock, as `Store.locks` yields them.
SHARED = True
EXCLUSIVE = False
PUT_EVENTS = {
    BlobOp.UPLOAD: "ObjectCreated:Put",
    BlobOp.FORM: "ObjectCreated:Post",
    BlobOp.OTHER_OBJECT: "ObjectCreated:Copy",
}
"""The event that a PUT reports, by the origin of its data."""

VersionsByKey = dict[bytes, list[BlobObject]]


class Store(BaseStore[BlobOp, BlobQuery], DeletedBuckets):
    """Handles each BlobOp and BlobQuery in the method that has the name of its kind (see proto/blob.proto).

    The other handlers and steps are inherited from deleted_buckets.py, multipart.py, versions.py and references.py.
    """

    # SQLite stores this text in the replicated pages. The backslashes wrap its lines without changing it.
    schema = f"""
        CREATE TABLE bucket(name TEXT PRIMARY KEY, made INTEGER, settings BLOB) WITHOUT ROWID;
        CREATE TABLE object(bucket TEXT, key BLOB, age INTEGER, version TEXT, size INTEGER, etag TEXT, made INTEGER, \
marker INTEGER,
                            rest BLOB, PRIMARY KEY(bucket, key, age)) WITHOUT ROWID;
        CREATE TABLE upload(id TEXT PRIMARY KEY, bucket TEXT, key BLOB, made INTEGER, about BLOB, done BLOB) \
WITHOUT ROWID;
        CREATE TABLE part(upload TEXT, number INTEGER, size INTEGER, etag TEXT, part BLOB, \
PRIMARY KEY(upload, number)) WITHOUT ROWID;
        {BodyReferences.schema}"""
    changes = ("CREATE INDEX upload_key ON upload(bucket, key)",)
    """The schema migrations."""
    batched_migrations = (CURRENT_OBJECTS, NULL_VERSIONS, UPLOAD_STATES, DELETED_BUCKETS)
    kept_tables = ("need", "retired", "floor")
    """The tables that a reset, which deletes all stored data, does not empty. `need` holds the reference counts."""
    restored_tables = ("need",)

    def wipe_kept_tables(self, rows_max: int, now_ms: int) -> int:
        """During a reset, drop all references to up to `rows_max` bodies, and return the number of those bodies.

        This makes their chunk files garbage.
        """
        referenced = "SELECT body FROM need WHERE uses<>0 LIMIT ?"
        self._sql(f"UPDATE need SET uses=0, dropped=? WHERE body IN ({referenced})", (now_ms, rows_max))
        return self._changed_rows()

    def locks(self, op: TxnOp) -> Iterable[tuple[bytes, bool]]:
        """Yield the transaction locks of an operation, each with whether it is shared.

        The operation's bucket is locked exclusively, and the source bucket of a copy is shared. An operation without a
        bucket, such as a step of garbage collection, affects all buckets and takes SHARD_LOCK exclusively.
        """
        request = BlobOp.FromString(op.body)
        if request.bucket:
            yield SHARD_LOCK, SHARED
            yield self.lock(request.bucket.encode()), EXCLUSIVE
        else:
            yield SHARD_LOCK, EXCLUSIVE
        if request.source.bucket:
            yield self.lock(request.source.bucket.encode()), SHARED

    def span(self, query: TxnOp) -> tuple[bytes, bytes]:
        """Return the range of locks that a query reads, which is just its bucket's lock."""
        bucket_lock = self.lock(BlobQuery.FromString(query.body).bucket.encode())
        return bucket_lock, bucket_lock

    # -- buckets -------------------------------------------------------------------------------------------------------

    def make(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Create the bucket. An existing one stays as it is, which is an error only with `if_absent`."""
        if op.if_absent and self._sql("SELECT 1 FROM bucket WHERE name=?", (op.bucket,)).fetchone():
            raise s3_error("BucketAlreadyOwnedByYou", f"bucket {op.bucket!r} already exists")
        object_lock.check_settings(BlobSettings(), op.settings)
        while self.clean(op, call).left:  # The remains of an earlier bucket with this name must not reappear.
            pass
        row = op.bucket, op.ms, op.settings.SerializeToString()
        self._sql("INSERT OR IGNORE INTO bucket VALUES(?,?,?)", row)
        return BlobResult()

    def set(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Replace the settings that `op.fields` names. With `op.test_event`, also send S3's test notifications.

        `op.if_settings` makes this a compare-and-set. If it is given and differs from the stored settings, nothing
        changes, and `left` is set in the result so that the caller tries again.
        Other settings that `op.settings` contains are merged into the stored ones.
        """
        settings = self._bucket_settings(op.bucket)
        if op.HasField("if_settings") and settings != op.if_settings:
            return BlobResult(left=True)
        _replace_fields(settings, op.settings, op.fields)
        old_settings = self._bucket_settings(op.bucket)  # Read again, because `settings` was changed in place.
        object_lock.check_settings(old_settings, settings)
        self._sql("UPDATE bucket SET settings=? WHERE name=?", (settings.SerializeToString(), op.bucket))
        if not op.test_event:
            return BlobResult()
        notified = send_test_events(call.database, op)
        return BlobResult(told=notified)

    def empty(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Delete the bucket, and set `left` if it leaves remains. Raises BucketNotEmpty if it has objects."""
        self._require_bucket(op.bucket)
        select_object = "SELECT 1 FROM object WHERE bucket=? AND NOT (marker AND ?) LIMIT 1"
        if self._sql(select_object, (op.bucket, op.drop_markers)).fetchone():
            raise s3_error("BucketNotEmpty", f"bucket {op.bucket!r} still has objects, or versions of them")
        self._sql("DELETE FROM bucket WHERE name=?", (op.bucket,))
        return BlobResult(left=self._start_cleaning(op.bucket, call))

    def buckets(self, query: BlobQuery, call: CallContext) -> BlobAnswer:
        """Return this shard's buckets, or the one that the query names. `ruled` says whether it has lifecycle rules."""
        answer = BlobAnswer()
        select = "SELECT name, made, settings FROM bucket"
        rows = self._sql(f"{select} WHERE name=?", (query.bucket,)) if query.bucket else self._sql(select)
        for name, made_ms, stored in rows:
            settings = BlobSettings.FromString(stored)
            answer.buckets.add(name=name, made_ms=made_ms, ruled=bool(settings.rules), location=settings.location)
        return answer

    def settings(self, query: BlobQuery, call: CallContext) -> BlobAnswer:
        """Return the settings of the bucket."""
        return BlobAnswer(settings=self._bucket_settings(query.bucket))

    # -- objects -------------------------------------------------------------------------------------------------------

    def check(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Return an object without its bodies, if it exists. Raises an error unless the operation's conditions hold.

        This changes nothing. It guards the other operations of its transaction, or reports what they have written.
        """
        if op.if_etag:
            self._require_object(op.bucket, op.key, op.version, op.if_etag)
        stored = self._find_version(op.bucket, op.key, op.version)
        if stored is None or stored.marker:
            self._require_bucket(op.bucket)
            check_conditions(op.conditions, None)
            return BlobResult()
        check_conditions(op.conditions, stored)
        del stored.bodies[:]
        return BlobResult(object=stored)

    def put(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Create an object from bodies that the client has already stored."""
        settings = self._bucket_settings(op.bucket)
        self._check_write_conditions(op)
        new = BlobObject(key=op.key, size=op.size, etag=op.etag, about=op.about)
        new.bodies.extend(self._accept_bodies(op.bodies, settings))
        return self._insert_version(op, settings, new, PUT_EVENTS[op.origin], call)

    def copy(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Copy an object within this shard. The copy shares the bodies of its source.

        Its description is `op.about` if that is set, and otherwise the source's without the ACL and the lock.
        """
        settings = self._bucket_settings(op.bucket)
        new = self._require_object(op.source.bucket, op.source.key, op.source.version, op.source.etag)
        self._check_write_conditions(op)
        if settings.encrypted and not self.are_encrypted(new.bodies):  # the sender's copy of the settings was stale
            raise s3_error("SlowDown", "the bucket requires encryption; upload the data again")
        self.add_references(new.bodies)
        new.key = op.key
        if op.HasField("about"):
            if op.about.customer_key != new.about.customer_key:
                raise s3_error("PreconditionFailed", "the source is encrypted with another customer-provided key")
            new.about.CopyFrom(op.about)
        else:
            new.about.ClearField("acl")
            new.about.ClearField("lock")
        result = self._insert_version(op, settings, new, "ObjectCreated:Copy", call)
        result.size = new.size
        return result

    def delete(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Delete objects or versions, and return a result for each target."""
        settings = self._bucket_settings(op.bucket)
        results = [self._delete_target(op, target, settings, "ObjectRemoved", call) for target in op.targets]
        return BlobResult(targets=results, told=any(result.told for result in results))

    def describe(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Replace the fields of an object's description that `op.fields` names, by default `DESCRIPTIVE_FIELDS`.

        A lock in `op.about` changes either the legal hold or the retention period.
        Other fields that `op.about` contains are merged into the stored ones.
        """
        stored = self._require_object(op.bucket, op.key, op.version, op.if_etag)
        if "customer_key" in op.fields or op.about.HasField("customer_key"):
            raise invalid("fields", "customer_key cannot be changed")
        if "lock" in op.fields or op.about.HasField("lock"):
            op.about.lock.CopyFrom(
                object_lock.merge(stored.about.lock, op.about.lock, op, self._retention_time_ms(op, call))
            )
            object_lock.check_supported(self._bucket_settings(op.bucket), op.about)
        _replace_fields(stored.about, op.about, op.fields or DESCRIPTIVE_FIELDS)
        stored.updates += 1
        stored.updated_ms = op.ms
        parameters = serialize_rest(stored), op.bucket, op.key.encode(), stored.age
        self._sql("UPDATE object SET rest=? WHERE bucket=? AND key=? AND age=?", parameters)
        return BlobResult(version=stored.version if stored.version != NULL_VERSION else "")

    def get(self, query: BlobQuery, call: CallContext) -> BlobAnswer:
        """Return an object with everything that a client needs to read its data.

        With `query.markers`, a delete marker is returned instead of an error. With `query.brief`, only the first body
        is returned, without its inline data.
        """
        if query.generation:
            query.version = self._version_of_generation(query.bucket, query.key, query.generation)
        stored = self._find_version(query.bucket, query.key, query.version) if query.markers else None
        if stored is None:
            stored = self._require_object(query.bucket, query.key, query.version)
        elif stored.marker:
            self._require_bucket(query.bucket)  # A marker may outlast its bucket.
        if query.brief:
            del stored.bodies[1:]
        self.fill_in_bodies(stored.bodies, brief=query.brief)
        return BlobAnswer(object=stored)

    def list(self, query: BlobQuery, call: CallContext) -> BlobAnswer:
        """Return a page of the current objects or, with `query.versions`, of all versions and delete markers.

        The page starts after the version of the key `query.after` that has the age `query.after_age`. Entries have a
        description only with `query.described`.
        """
        self._require_bucket(query.bucket)
        statement = self._listing_statement(query)
        objects, more = read_page(
            query,
            lambda *bounds: self._sql(statement, (query.bucket, *bounds)),
            before_first=AGE_MIN,
            resume_after=query.after_age,
            row_entry=lambda row: _listing_entry(row, with_metadata=query.detailed),
            prefix_entry=lambda prefix: BlobObject(key=prefix, prefix=True),
        )
        return BlobAnswer(objects=objects, more=more)

    def _listing_statement(self, query: BlobQuery) -> str:
        """Return the SQL for the rows of a bucket that follow a key and an age, and precede another key."""
        rest = "rest" if query.described else "x''"  # SQL's empty blob, which parses as no description.
        columns = f"key, age, version, size, etag, made, marker, {rest}"
        if not query.versions and CURRENT_OBJECTS.is_complete(self._sql):
            return f"""SELECT {columns}, TRUE FROM current_object CROSS JOIN object USING(bucket, key, age)
                       WHERE bucket=?1 AND key>=?2 AND (key>?2 OR age>?3) AND key<?4 ORDER BY key"""
        is_latest = "age=(SELECT min(age) FROM object WHERE bucket=listed.bucket AND key=listed.key)"
        is_listed = "TRUE" if query.versions else "latest AND NOT marker"
        return f"""SELECT {columns}, {is_latest} AS latest FROM object AS listed
                   WHERE bucket=? AND (key, age)>(?, ?) AND key<? AND {is_listed} ORDER BY key, age"""

    # -- lifecycle rules -----------------------------------------------------------------------------------------------

    def expire(self, op: BlobOp, call: CallContext) -> BlobResult:
        """Apply the lifecycle rules to a batch of the keys after `op.key`. The first step also expires uploads.

        The caller starts without a key, and continues with `result.after` while `result.left` is set. Versions that
        Object Lock protects are not deleted.

        If more uploads remain, `result.upload` is a cursor. A step with it as `op.upload` continues only with those.
        """
        settings = self._bucket_settings(op.bucket)
        op.ms = confirmed_now_ms(self._sql, op.ms)
        upload_cursor = "" if op.key else self._expire_uploads(op, settings, call)
        first_key = next_covered_key(settings.rules, op.key)
        if op.upload or first_key is None:
            return BlobResult(upload=upload_cursor)
        batch, has_more = self._read_expiration_batch(op.bucket, first_key)
        result = BlobResult(upload=upload_cursor, left=has_more, after=max(batch).decode() if has_more else "")
        for versions in batch.values():
            notified = self._expire_versions(op, versions, settings, call)
            if notified:
                result.told = True
        return result

    def _expire_versions(
        self, op: BlobOp, versions: Sequence[BlobObject], settings: BlobSettings, call: CallContext
    ) -> bool:
        """Delete the expired ones among a key's `versions` (newest first). Return whether a notification was enqueued.

        The current object is deleted without naming its version. A versioned bucket then only adds a delete marker,
        which Object Lock allows. Any other version is deleted permanently, unless it is locked.
        """
        newest = versions[0]
        notified = False
        # The current version goes last, because its delete marker may take over the id of the null version.
        for expired in reversed(list(expired_versions(settings.rules, versions, op.ms))):
            if expired is newest and not expired.marker:
                target = BlobTarget(key=expired.key)
            elif object_lock.is_locked(expired, op, op.ms):
                continue
            else:
                target = BlobTarget(key=expired.key, version=expired.version)
            deletion = self._delete_target(op, target, settings, "LifecycleExpiration", call)
            if deletion.told:
                notified = True
        return notified

    def _read_expiration_batch(self, bucket: str, first_key: bytes) -> tuple[VersionsByKey, bool]:
        """Return the versions of the keys from `first_key` on, newest first, and whether more keys may follow.

        A batch has about VERSIONS_PER_STEP versions. If one key has more, only its newest version and its oldest ones
        are returned.
        """
        statement = f"{SELECT_VERSIONS} AND key>=? ORDER BY key, age LIMIT ?"
        rows = self._sql(statement, (bucket, first_key, VERSIONS_PER_STEP)).fetchall()
        rows_by_key = groupby(rows, itemgetter(0))  # The key is the first column.
        batch = {key: [object_from_row(row) for row in key_rows] for key, key_rows in rows_by_key}
        if len(rows) < VERSIONS_PER_STEP:
            return batch, False
        if len(batch) > 1:
            batch.popitem()  # the last key may have more versions, so it belongs to the next step
            return batch, True
        # One key fills the whole batch. Examine its newest version and its oldest ones, which expire first.
        key, versions = next(iter(batch.items()))
        newest = versions[0]
        select_oldest = f"{SELECT_VERSIONS} AND key=? AND age>? ORDER BY age DESC LIMIT ?"
        oldest_rows = self._sql(select_oldest, (bucket, key, newest.age, VERSIONS_PER_STEP)).fetchall()
        return {key: [newest, *map(object_from_row, reversed(oldest_rows))]}, True


def _replace_fields(target: Message, source: Message, fields: Iterable[str]) -> None:
    """Clear the named fields of `target`, then merge `source` into it. Raises InvalidArgument for an unknown name."""
    for field in fields:
        if field not in target.DESCRIPTOR.fields_by_name:
            raise invalid("fields", f"{field!r} is not a field of {target.DESCRIPTOR.name}")
        target.ClearField(field)
    target.MergeFrom(source)


def _listing_entry(row: Row, *, with_metadata: bool) -> BlobObject:
    """Return an object for a listing, without its bodies and tags.

    `row` has the columns of SELECT_VERSIONS, followed by whether the version is the newest of its key.
    """
    version_columns, is_latest = row[:-1], row[-1]
    entry = object_from_row(version_columns)
    entry.latest = bool(is_latest)
    if not entry.HasField("about"):  # The column `rest` was not selected, so there is nothing to remove.
        return entry
    del entry.bodies[:]
    if not with_metadata:
        del entry.about.meta[:]
    del entry.about.tags[:]
    return BlobObject.FromString(entry.SerializeToString())  # Only a copy frees the memory of the cleared fields.
