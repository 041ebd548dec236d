"""The low-level operations that the Python API, the S3 server and the node's background tasks share.

All metadata of a bucket is in one shard. An object is written in two steps: its data is uploaded to the nodes as a
*body* (see `bodies`), and then an operation commits the object's *record*, a `BlobObject` that refers to the body. An
object from a multipart upload has one body for each part.

Each shard has a garbage collection *floor*, a time. Bodies that were started before it and never committed may be
deleted, so the shard refuses to commit them, with the error SlowDown.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from xxhash import xxh3_128

from tenfold.client.blob.bodies import Bodies, split_into_blocks
from tenfold.client.blob.chunk_download import SilentHolders
from tenfold.client.blob.coding import apply_cipher, customer_body_key
from tenfold.client.blob.sources import Pieces
from tenfold.client.blob.state import Object, object_from_result, s3_error_name, validate_key
from tenfold.client.blob.transfer_slots import TransferSlots
from tenfold.client.core.context import ClientContext
from tenfold.client.core.metadata_cache import MetadataCache
from tenfold.client.txn import Transactions
from tenfold.client.txn.service import StoreClient
from tenfold.cluster.access.callers import ON_BEHALF_OF
from tenfold.cluster.errors import TenfoldError, Unavailable, invalid
from tenfold.proto.gen.blob_pb2 import (
    BlobAbout,
    BlobAnswer,
    BlobBody,
    BlobBucket,
    BlobObject,
    BlobOp,
    BlobQuery,
    BlobResult,
    BlobSettings,
)
from tenfold.proto.gen.entry_pb2 import Fence

Fields = Mapping[str, Any]
"""The fields of a protobuf message, by name."""

SETTINGS_CACHE_S = 5.0
"""How long a client caches the settings of a bucket."""
NOT_MD5_SUFFIX = "-1"
"""Makes an ETag look like that of a multipart upload, so that no S3 client takes it for an MD5 digest.

This client computes XXH3 instead, because MD5 would be slower than the network."""
SETTINGS_CHANGES = (BlobOp.CREATE_BUCKET, BlobOp.CONFIGURE_BUCKET, BlobOp.DELETE_BUCKET)
"""The operations that create a bucket, replace its settings, and delete it."""
MISSING_OBJECT_ERRORS = ("NoSuchKey", "NoSuchVersion", "MethodNotAllowed")
"""The S3 errors for an object or version that does not exist, and for a version that is a delete marker."""


class BlobOperations(StoreClient[BlobOp, BlobResult, BlobQuery, BlobAnswer]):
    """Uploads data to the nodes, and runs operations and queries on the shard of a bucket."""

    service_name = "blob"

    def __init__(self, context: ClientContext, transactions: Transactions) -> None:
        super().__init__(transactions)
        self.bodies = Bodies(context)
        self.context = context
        self._transfer_slots = TransferSlots(context)
        self.now_ms = context.clock.wall_ms
        self._key_parameter = "bucket"  # what the base class's error messages call the key that selects the shard
        self._settings_cache = MetadataCache(self._read_settings, SETTINGS_CACHE_S, context)

    async def cached_settings(self, bucket: str) -> BlobSettings:
        """Return the settings of a bucket, which may be a few seconds old."""
        return await self._settings_cache.get(bucket)

    def peek_settings(self, bucket: str) -> BlobSettings | None:
        """Return what `cached_settings` would, or None if that would have to wait."""
        return self._settings_cache.peek(bucket)

    async def execute(
        self,
        kind: BlobOp.Kind.ValueType,
        /,
        bucket: str,
        *,
        token: bytes = b"",
        fences: Sequence[Fence] = (),
        **fields: Any,
    ) -> BlobResult:
        """Commit a low-level operation of the given `kind` on a bucket, and return its result.

        `token` is an optional idempotency token: operations with the same token are applied at most once. `fields` are
        further fields of `BlobOp`, such as the object's `key` and `version`, its headers and metadata (`about`), the ID
        of a multipart `upload`, or the bucket's `settings`. `tenfold schema blob` lists them all. `fences` are fencing
        tokens that must not be outdated.

        Any event notifications are delivered in the background. A failure, or a change of the bucket's settings, drops
        the cached settings. After SlowDown, the shard's floor is read, so that a new upload can succeed.
        """
        (result,) = await self.execute_all(bucket, [fields | {"kind": kind}], token=token, fences=fences)
        if kind == BlobOp.DELETE_BUCKET:
            with suppress(TenfoldError):  # The bucket is gone. If this fails, the shard's leader deletes what it left.
                while result.has_more:
                    result = await self.execute(BlobOp.CLEAN_BUCKET, bucket)
        return result

    async def execute_all(
        self, bucket: str, steps: Sequence[Fields], *, token: bytes = b"", fences: Sequence[Fence] = ()
    ) -> Sequence[BlobResult]:
        """Commit several low-level operations on a bucket atomically, and return their results. See `execute`.

        Each of the `steps` has the fields of a `BlobOp`, including its `kind`.
        """
        ops = [{"bucket": bucket, **step, "ms": self.now_ms(), "caller": self._caller()} for step in steps]
        try:
            if token or fences or len(ops) > 1:
                results = await self.run(*(self.op(bucket, **op) for op in ops), token=token, fences=fences)
            else:  # Without a token of its own, the operation can share a transaction with those of other callers.
                results = [await self.do(bucket, **ops[0])]
        except TenfoldError as error:
            self._settings_cache.forget(bucket)
            if s3_error_name(error) == "SlowDown":
                # The body may have been started before the floor, because the upload was slow or some clock was once
                # ahead. Learn the floor, so that a retry gives its body a later start time.
                answer = await self.run_query(BlobQuery.FLOOR, bucket)
                self.bodies.floors_ms[self.shard_of(bucket)] = answer.floor_ms
            raise
        if any(op["kind"] in SETTINGS_CHANGES for op in ops):
            self._settings_cache.forget(bucket)
        has_notifications = any(result.notified for result in results)
        if has_notifications:  # They wait in the shard's outbox, which holds operations for other shards.
            await self._transactions.propagate_outbox(self.shard_of(bucket))
        return results

    async def run_query(self, kind: BlobQuery.Kind.ValueType, /, bucket: str, **fields: Any) -> BlobAnswer:
        """Run a low-level linearizable query of the given `kind` on a bucket, and return its answer.

        `fields` are further fields of `BlobQuery`, such as an object's `key` and `version`, or the `prefix`,
        `delimiter`, `after` and `count` of a listing. `tenfold schema blob` lists them all.
        """
        return await self.ask(self.query(bucket, kind=kind, bucket=bucket, caller=self._caller(), **fields))

    def _caller(self) -> str:
        """Return the user to whom the store applies the bucket's policy, or "" for the cluster itself."""
        return self.context.user or ON_BEHALF_OF.get()

    async def find(self, bucket: str, key: str, **fields: Any) -> BlobObject:
        """Return the record of an object. Raises NotFound if the object does not exist.

        `fields` are further fields of `BlobQuery`. `version` selects a version other than the latest, and `brief` asks
        for a smaller record that has the metadata but is not sufficient to read the data.
        """
        return (await self.run_query(BlobQuery.GET, bucket, key=validate_key(key), **fields)).object

    async def _find_if_exists(
        self, bucket: str, key: str, version: str = "", *, brief: bool = False
    ) -> BlobObject | None:
        """Return the record of an object, or None if it does not exist or the version is a delete marker.

        An empty `version` selects the latest. A `brief` record is not sufficient to read the data. This is a helper
        for the subclasses `FileTransfers` and `BlobStore`.
        """
        try:
            return await self.find(bucket, key, version=version, brief=brief)
        except TenfoldError as error:
            if s3_error_name(error) in MISSING_OBJECT_ERRORS:
                return None
            raise

    async def bucket_rows(self) -> Sequence[BlobBucket]:
        """Return the buckets of all shards, sorted by name."""
        query = self.query(b"", kind=BlobQuery.BUCKETS)
        shards = range(1, self._transactions.shards + 1)
        answers = await asyncio.gather(*(self.ask(query, shard=shard) for shard in shards))
        return sorted((row for answer in answers for row in answer.buckets), key=lambda row: row.name)

    async def _read_settings(self, bucket: str) -> BlobSettings:
        return (await self.run_query(BlobQuery.SETTINGS, bucket)).settings

    async def upload_body(
        self, bucket: str, blocks: AsyncIterator[bytes], *, encrypted: bool = False
    ) -> BlobBody | None:
        """Upload data with the bucket's encryption and erasure coding, and return the body for a later `commit`.

        The result is None if there is no data.

        `encrypted` forces encryption. The commit fails if the data no longer matches the bucket's settings.
        """
        settings = await self.cached_settings(bucket)
        shard = self.shard_of(bucket)
        return await self.bodies.store(shard, blocks, encrypted=settings.encrypted or encrypted, coding=settings.coding)

    async def commit(
        self, bucket: str, key: str, body: BlobBody | None, etag: str, part: Fields | None = None, **fields: Any
    ) -> Object:
        """Turn uploaded data into an object, or into a part of a multipart upload. Return its metadata.

        `body` is the result of `upload_body`, which is None for an empty object. `part` is given only for a part, and
        has the fields of a `BlobPart`, at least its `number`. `fields` are further fields of `BlobOp`: for example the
        object's headers and metadata (`about`), the conditions `if_absent` and `if_etag`, or the ID of the multipart
        `upload`.
        """
        size = body.size if body else 0
        if part:
            kind = BlobOp.PUT_PART
            fields["parts"] = [{**part, "etag": etag, "size": size, "body": body, "made_ms": self.now_ms()}]
        else:
            kind = BlobOp.PUT
            fields |= {"etag": etag, "size": size, "bodies": [body] if body else []}
        return object_from_result(key, size, await self.execute(kind, bucket, key=key, **fields))

    async def upload_and_commit(
        self,
        bucket: str,
        key: str,
        pieces: Pieces,
        etag: str = "",
        *,
        encrypted: bool = False,
        part: Fields | None = None,
        **fields: Any,
    ) -> Object:
        """Upload data, commit it as the object `key` or as a part of a multipart upload, and return its metadata.

        `pieces` is the data: an async iterable of bytes, or a function that returns one. If it is a function, temporary
        failures are retried until the deadline. `etag` defaults to a digest of the data. `encrypted` encrypts
        the data even if the bucket does not require it.

        `part` is given only for a part, and has the fields of a `BlobPart`, at least its `number`. `fields` are further
        fields of `BlobOp`: for example the object's headers and metadata (`about`), the conditions `if_absent` and
        `if_etag`, or the ID of the multipart `upload`.
        """
        context = self.context
        # A plain iterable cannot be read twice, so it gets no time for retries.
        retry_until = context.clock.monotonic() + (context.request_s if callable(pieces) else 0)
        retries = context.retries(retry_until)
        etag_suffix = NOT_MD5_SUFFIX if part is None else ""  # the ETag of a part must be hexadecimal
        while True:
            digest = xxh3_128()
            is_uploaded = False
            try:
                blocks = _update_digest(split_into_blocks(pieces() if callable(pieces) else pieces), digest)
                with context.tasks.until_closed():
                    body = await self.upload_body(bucket, blocks, encrypted=encrypted)
                is_uploaded = True
                final_etag = etag or f"{digest.hexdigest()}{etag_suffix}"
                return await self.commit(bucket, key, body, final_etag, part, **fields)
            except TenfoldError as error:
                # A commit is repeated only if it was certainly refused. Storing data again is always harmless.
                commit_was_refused = s3_error_name(error) == "SlowDown"
                upload_failed_temporarily = error.retriable and not is_uploaded and not context.tasks.is_closing
                if not (commit_was_refused or upload_failed_temporarily) or not await retries.pause():
                    raise
            with context.within(retry_until - context.clock.monotonic()):
                await self.cached_settings(bucket)  # If they have expired, reading them must not start a new deadline.

    async def copy_record(
        self, source: Fields, found: BlobObject, bucket: str, key: str, *, encrypted: bool = False, **fields: Any
    ) -> Object:
        """Copy an object to `key` in `bucket`, and return the metadata of the copy.

        `source` names the original with the fields of a `BlobSource`: its `bucket` and `key`, and optionally a version
        or an ETag. `found` is the record that `find` returned for it. `encrypted` encrypts the copy even if the bucket
        does not require it. `fields` are further fields of `BlobOp`, such as `about`, which replaces the headers and
        metadata.

        The copy shares the source's bodies, unless it is in another shard or has to be encrypted. Then the data is
        uploaded again. A shared copy is of the source as it is at the commit, unless `source` has a version or an ETag.
        """
        encrypted = encrypted or (await self.cached_settings(bucket)).encrypted
        is_plaintext = bool(found.bodies) and not found.bodies[0].key  # A body's `key` is its encryption key.
        must_encrypt = encrypted and is_plaintext
        if not must_encrypt and self.shard_of(source["bucket"]) == self.shard_of(bucket):
            result = await self.execute(BlobOp.COPY, bucket, key=key, source=source, **fields)
            return object_from_result(key, result.size, result)
        # Keep the source's description, and report the upload as a copy in event notifications.
        source_about = found.about
        inherited = BlobAbout(
            headers=source_about.headers,
            meta=source_about.meta,
            tags=source_about.tags,
            checksums=source_about.checksums,
        )
        fields.setdefault("about", inherited)
        fields.setdefault("origin", BlobOp.OTHER_OBJECT)
        return await self.upload_and_commit(
            bucket, key, partial(self.read_blocks, found), found.etag, encrypted=encrypted, **fields
        )

    def shard_of(self, bucket: str) -> int:
        """Return the shard that stores a bucket's metadata."""
        return self._transactions.shard_of(bucket.encode())

    async def read_blocks(
        self, found: BlobObject, start: int = 0, end: int | None = None, *, customer_key: bytes = b""
    ) -> AsyncIterator[bytes]:
        """Yield the bytes from `start` up to but excluding `end` of the object whose record is `found`.

        An object that an S3 client has encrypted with its own key needs that `customer_key`, which is not verified.
        """
        if found.about.HasField("customer_key") and not customer_key:
            raise invalid("key", f"{found.key!r} is encrypted with a customer-provided key; read it with an S3 client")
        if end is None:
            end = found.size
        body_start = 0  # The object is the concatenation of its bodies. This is the offset of the current one.
        for body in found.bodies:
            body_end = body_start + body.size
            if start < body_end and end > body_start:
                offset = max(start, body_start) - body_start
                blocks = self.bodies.read(body, offset, min(end, body_end) - body_start)
                if body.customer_salt:
                    blocks = apply_cipher(blocks, customer_body_key(customer_key, body.customer_salt), offset)
                async for block in blocks:
                    yield block
            body_start = body_end

    async def _read_with_retries(
        self, record: BlobObject, start: int = 0, end: int | None = None
    ) -> AsyncIterator[bytes]:
        """Yield what `read_blocks` does, and wait up to one deadline for each block whose nodes do not respond.

        A read also starts again if the shard map has changed since it began, because the files may be on new nodes.
        """
        context = self.context
        epoch = self.bodies.stores.epoch
        blocks = self.read_blocks(record, start, end)
        while True:
            retries = context.retries(context.clock.monotonic() + context.request_s, writes=False)
            block = None
            with context.within(self.bodies.stores.request_limit_s):
                while block is None:
                    try:
                        block = await anext(blocks)
                    except StopAsyncIteration:
                        return
                    except Unavailable as error:
                        if not isinstance(error, SilentHolders) and epoch == self.bodies.stores.epoch:
                            raise
                        await retries.after(error)
                        epoch = self.bodies.stores.epoch
                        blocks = self.read_blocks(record, start, end)
            start += len(block)
            yield block


async def _update_digest(blocks: AsyncIterator[bytes], digest: xxh3_128) -> AsyncIterator[bytes]:
    """Yield the blocks unchanged, and add each to `digest`."""
    async for block in blocks:
        digest.update(block)
        yield block
