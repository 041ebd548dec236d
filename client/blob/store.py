"""The calls on buckets and objects, which `Blob` offers to users.

A *record* is the protobuf form of an object, and its *description* (`about` in messages) is its headers, user metadata
and tags. `settings.rules` are a bucket's lifecycle rules, and `settings.notices` are its event notification rules.
The *edge* is Tenfold's HTTP gateway, which can cache objects.
"""

import os
import re
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from functools import partial

from tenfold.client.blob.bodies import single_block
from tenfold.client.blob.file_objects import (
    Reader,
)
from tenfold.client.blob.files import FileTransfers
from tenfold.client.blob.locations import StoredFile, locate_files
from tenfold.client.blob.operations import Fields
from tenfold.client.blob.sources import Data, as_pieces
from tenfold.client.blob.state import (
    Bucket,
    Object,
    Settings,
    Texts,
    build_description,
    object_from_record,
    s3_error_name,
    to_datetime,
    to_pairs,
    validate_key,
)
from tenfold.client.core.arguments import as_bytes, as_int, as_text, to_milliseconds
from tenfold.client.core.endpoints import find_variables
from tenfold.client.core.fencing import Fenced, parse_fences
from tenfold.client.core.iteration import PagedIteration
from tenfold.client.stream.topics import Topics
from tenfold.cluster import extensions
from tenfold.cluster.errors import Code, PermissionDenied, TenfoldError, invalid, partly_applied
from tenfold.cluster.formats.sigv4 import presign_url
from tenfold.proto.gen.blob_pb2 import BlobNotice, BlobOp, BlobQuery, BlobRule, BlobSettings

Names = list[str]
"""An alias, because the method `BlobStore.list` hides the built-in type inside the class."""

BUCKET_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
PAGE_SIZE = 1000
DELETE_BATCH_SIZE = 100
"""The number of objects deleted per commit. It is limited, because the shard's other operations wait meanwhile."""
SIGNING_VARIABLES = ("AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
PRESIGNED_METHODS = ("GET", "PUT", "HEAD", "DELETE")
EXPIRES_S_MAX = 604_800
"""Seven days, as in S3."""
RESERVED_RULE_IDS = {"": "all", "all": "all*"}
"""The id of a lifecycle rule is its prefix, except for the prefixes listed here.

An id must not be empty, so the empty prefix gets the id "all". The prefix "all" therefore needs another id."""
EVENTS = {"created": ("s3:ObjectCreated:*",), "removed": ("s3:ObjectRemoved:*", "s3:LifecycleExpiration:*")}
"""The S3 event types for each name that `notify` accepts."""


class BlobStore(FileTransfers):
    """The methods of `Blob`, and the low-level ones that protocols, nodes and the harness need. It is `Blob._store`."""

    # -- buckets -------------------------------------------------------------------------------------------------------

    async def create(
        self,
        bucket: str,
        *,
        versions: bool | None = None,
        encrypted: bool | None = None,
        coding: str | None = None,
        exist_ok: bool = True,
        deadline_s: float | None = None,
    ) -> None:
        """Create a bucket. An existing one is never changed.

        `versions` keeps overwritten and deleted objects as older versions. `encrypted` encrypts the data at rest.
        `coding` stores large objects with erasure coding instead of full replicas: 2+1 writes three fragments, of which
        any two restore the object.

        Fails with the code ALREADY_EXISTS if the bucket exists and a setting that you pass differs, or `exist_ok` is
        false.
        """
        if not BUCKET_NAME.fullmatch(as_text(bucket, "bucket")):
            raise invalid("bucket", f"{bucket!r}, must have 3 to 63 characters: a-z, 0-9, hyphens and dots")
        self.bodies.check_coding(coding or "")
        settings = {"versioning": "Enabled" if versions else "", "encrypted": bool(encrypted), "coding": coding or ""}
        named = {"versions": versions, "encrypted": encrypted, "coding": coding}
        named = {name: value for name, value in named.items() if value is not None}
        with self.context.within(deadline_s):
            try:
                must_be_new = exist_ok is False or bool(named)
                await self.execute(BlobOp.CREATE_BUCKET, bucket, settings=settings, if_absent=must_be_new)
                return
            except TenfoldError as error:
                if s3_error_name(error) != "BucketAlreadyOwnedByYou":
                    raise
            if exist_ok is False:
                raise TenfoldError(Code.ALREADY_EXISTS, f"bucket {bucket!r} already exists")
            stored = await self.settings(bucket)
        differences = [
            f"{name}={getattr(stored, name)!r} instead of {value!r}"
            for name, value in named.items()
            if getattr(stored, name) != value
        ]
        if differences:
            message = f"bucket {bucket!r} already exists with {', '.join(differences)}; choose another name"
            raise TenfoldError(Code.ALREADY_EXISTS, message)

    async def settings(self, bucket: str, *, deadline_s: float | None = None) -> Settings:
        """Return the settings of a bucket."""
        with self.context.within(deadline_s):
            stored = await self._read_settings(bucket)
        return Settings(stored.versioning == "Enabled", stored.encrypted, stored.coding, stored.rules, stored.notices)

    async def expire(
        self,
        bucket: str,
        prefix: str = "",
        *,
        after: float | None = None,
        older: float | None = None,
        unfinished: float | None = None,
        deadline_s: float | None = None,
    ) -> None:
        """Set the lifecycle expiration rule for the keys that start with `prefix`.

        All times are in seconds. Objects expire at the age `after`. Old versions expire once they have been superseded
        for `older`, which also removes a delete marker of any age once no version is left behind it. Incomplete
        multipart uploads are aborted at the age `unfinished`.

        This replaces the previous rule for the prefix. A time of 0 counts as not given. If no time is given, the
        rule is removed.
        """
        rule_id = RESERVED_RULE_IDS.get(prefix, prefix)
        rule = {  # The fields of a BlobRule, in which "gone" means expired and a time of 0 means never.
            "id": rule_id,
            "prefix": prefix,
            "gone_ms": to_milliseconds(after or 0, "after"),
            "older_gone_ms": to_milliseconds(older or 0, "older"),
            "upload_gone_ms": to_milliseconds(unfinished or 0, "unfinished"),
            "markers_gone": bool(older),  # Remove a delete marker once the versions behind it have expired.
        }

        def is_replaced(other: BlobRule) -> bool:
            # A rule that an S3 client has set under another id stays. An id that equals the prefix also matches,
            # because earlier releases gave the rule for the prefix "all" the id "all".
            return other.prefix == prefix and other.id in (rule_id, prefix)

        has_any_time = any((after, older, unfinished))
        with self.context.within(deadline_s):
            await self._replace_rules(bucket, "rules", is_replaced, [rule] if has_any_time else [])

    async def _replace_rules[Rule: (BlobRule, BlobNotice)](
        self, bucket: str, field: str, is_replaced: Callable[[Rule], bool], new_rules: Sequence[Fields]
    ) -> None:
        """Replace some of a bucket's rules, and retry if another client changes the settings at the same time.

        `field` is "rules" for the lifecycle rules or "notices" for the event notification rules. The rules for which
        `is_replaced` returns true are removed, and `new_rules` are appended.
        """
        while True:
            stored: BlobSettings = await self._read_settings(bucket)
            rules = [*(rule for rule in getattr(stored, field) if not is_replaced(rule)), *new_rules]
            result = await self.execute(
                BlobOp.CONFIGURE_BUCKET, bucket, settings={field: rules}, fields=[field], if_settings=stored
            )
            settings_had_changed = result.has_more  # `has_more` means that the operation must be repeated.
            if not settings_had_changed:
                return

    async def notify(
        self,
        bucket: str,
        *,
        queue: str = "",
        stream: str = "",
        events: Names | None = None,
        prefix: str = "",
        suffix: str = "",
        off: bool = False,
        deadline_s: float | None = None,
    ) -> None:
        """Send event notifications for a bucket to a queue or a stream.

        A message is sent for each matching event, and is committed together with the change. `events` can be created,
        removed or (by default) both. `prefix` and `suffix` filter the keys.

        This replaces any rule with the same destination, prefix and suffix. `off` removes all rules for the
        destination. `BlobEvent.decode` reads a notification.
        """
        if bool(queue) == bool(stream):
            raise invalid("queue", "pass exactly one of `queue` and `stream`")
        for name, value in ("events", events), ("prefix", prefix), ("suffix", suffix):
            if off and value:
                raise invalid(name, "cannot be combined with `off`, which removes all rules for the destination")
        events = events or list(EVENTS)
        if unknown := [event for event in events if event not in EVENTS]:
            raise invalid("events", f"{unknown[0]!r}, must be one of {', '.join(EVENTS)}")
        rule: dict[str, object] = {
            "id": f"{queue or stream} {prefix}*{suffix}",
            "queue": queue,
            "topic": stream,
            "prefix": prefix,
            "suffix": suffix,
            "events": [s3_event for event in events for s3_event in EVENTS[event]],
        }

        def is_replaced(other: BlobNotice) -> bool:
            same_destination = (other.queue, other.topic) == (queue, stream)
            return same_destination and (off or other.id == rule["id"])

        with self.context.within(deadline_s):
            if stream and not off:
                catalog_entry = await Topics(self.context).get_catalog_entry(stream)
                rule["partitions"] = catalog_entry.partition  # In the catalog, this is the number of partitions.
            await self._replace_rules(bucket, "notices", is_replaced, [] if off else [rule])

    async def buckets(self, *, deadline_s: float | None = None) -> Sequence[Bucket]:
        """Return all buckets, sorted by name."""
        with self.context.within(deadline_s):
            return [Bucket(row.name, to_datetime(row.made_ms)) for row in await self.bucket_rows()]

    async def drop(self, bucket: str, *, deadline_s: float | None = None) -> None:
        """Delete an empty bucket."""
        with self.context.within(deadline_s):
            await self.execute(BlobOp.DELETE_BUCKET, bucket)

    # -- objects -------------------------------------------------------------------------------------------------------

    async def put(
        self,
        bucket: str,
        key: str,
        data: Data,
        *,
        content_type: str = "",
        meta: Texts = None,
        if_absent: bool = False,
        if_etag: str = "",
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> Object:
        """Store an object, replacing any object with the same key, and return its metadata.

        `data` is a str, bytes, a binary file, which is read from its position, or an iterable of chunks, which may be
        async. To allow retries with an iterable, pass a function that returns it. `meta` is user metadata.

        Raises PreconditionFailed if `if_absent` is set and the object exists, or if its ETag is not `if_etag`. With
        `if_fence`, a held lock or a pair of lock name and token, the call raises StaleToken if the token is outdated
        when the upload ends. The bucket's shard checks it by the same rule as for keys.
        """
        validate_key(key)
        description = build_description(content_type, meta)
        upload = partial(
            self.upload_and_commit,
            bucket,
            key,
            about=description,
            if_absent=if_absent,
            if_etag=if_etag.strip('"'),
            fences=parse_fences(if_fence, self.context.limits),
        )
        if (pieces := as_pieces(data, self.context.tasks.file_threads)) is not None:
            with self.context.each_request_within(deadline_s):
                return await upload(pieces)  # It takes no slot, because its source may be waiting for another transfer.
        content = as_bytes(data, "data")
        async with self._transfer_slots.slot(deadline_s):
            return await upload(partial(single_block, content))

    async def stat(self, bucket: str, key: str, *, version: str = "", deadline_s: float | None = None) -> Object | None:
        """Return an object's metadata, or None if it does not exist.

        `version` selects a version of the object, by default the latest.
        """
        with self.context.within(deadline_s):
            record = await self._find_if_exists(bucket, key, version, brief=True)
        return object_from_record(record) if record is not None else None

    async def locate(
        self, bucket: str, key: str, *, version: str = "", deadline_s: float | None = None
    ) -> Sequence[StoredFile] | None:
        """Return the files that hold an object's data and the nodes that have them, or None if it does not exist."""
        with self.context.within(deadline_s):
            record = await self._find_if_exists(bucket, key, version)
            return await locate_files(self.bodies.stores, record.bodies) if record is not None else None

    async def get(self, bucket: str, key: str, *, version: str = "", deadline_s: float | None = None) -> bytes | None:
        """Return an object's content, or None if it does not exist. Use `open` to stream a large object.

        `version` selects a version of the object, by default the latest.
        """
        async with self._transfer_slots.slot(deadline_s):
            record = await self._find_if_exists(bucket, key, version)
            return await Reader(self, record).read() if record is not None else None

    async def update_metadata(
        self,
        bucket: str,
        key: str,
        *,
        meta: Texts = None,
        tags: Texts = None,
        version: str = "",
        deadline_s: float | None = None,
    ) -> None:
        """Replace an object's user metadata (`meta`), its `tags`, or both. The content is unchanged.

        This is a write. To read the metadata, use `stat`.
        """
        changes = {}
        if meta is not None:
            changes["meta"] = to_pairs(meta)
        if tags is not None:
            changes["tags"] = to_pairs(tags)
        with self.context.within(deadline_s):
            if not changes:
                # An operation that names no field would replace them all, so only check that the object exists.
                await self.find(bucket, key, version=version, brief=True)
                return
            await self.execute(
                BlobOp.SET_DESCRIPTION,
                bucket,
                key=validate_key(key),
                version=version,
                about=changes,
                fields=list(changes),
            )

    async def delete(
        self,
        bucket: str,
        key: str | Iterable[str | Object],
        *,
        version: str = "",
        if_etag: str = "",
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> None:
        """Delete one object or several. A missing object is not an error.

        In a versioned bucket, this adds a delete marker. To delete a version permanently, pass `version`, or pass a
        list of the objects returned by `scan`. `version` and `if_etag` need a single key. A list is deleted in batches
        of 100, so an error may leave it partly deleted. `if_etag` and `if_fence` are as in `put`.
        """
        if not isinstance(key, str) and (version or if_etag):
            raise invalid("version" if version else "if_etag", "can be used only when deleting a single key")
        fences = parse_fences(if_fence, self.context.limits)
        targets: list[Fields] = []
        keys_or_objects = [key] if isinstance(key, str) else key
        for target in keys_or_objects:
            if isinstance(target, str):
                targets.append({"key": validate_key(target), "version": version, "etag": if_etag.strip('"')})
            else:
                targets.append({"key": target.key, "version": target.version})
        with self.context.within(deadline_s):
            for start in range(0, len(targets), DELETE_BATCH_SIZE):
                batch = targets[start : start + DELETE_BATCH_SIZE]
                try:
                    await self.execute(BlobOp.DELETE, bucket, targets=batch, fences=fences)
                except TenfoldError as error:
                    if start:
                        raise partly_applied(error) from None
                    raise

    def scan(
        self,
        bucket: str,
        prefix: str = "",
        *,
        delimiter: str = "",
        after: str = "",
        versions: bool = False,
        limit: int | None = None,
        deadline_s: float | None = None,
    ) -> AsyncGenerator[Object]:
        """Yield the objects whose keys start with `prefix`, in key order.

            async for entry in client.blob.scan("photos", "2030/"):
                print(entry.key, entry.size)

        `after` starts the listing after that key. With `delimiter`, keys that share a prefix up to the delimiter are
        returned as one entry whose `size` is None. With `versions`, all versions of each key are returned, newest
        first.
        """
        return PagedIteration(self.context, self._scan(bucket, prefix, delimiter, after, versions, limit), deadline_s)

    async def _scan(
        self, bucket: str, prefix: str, delimiter: str, after: str, versions: bool, limit: int | None, **fields: bool
    ) -> AsyncGenerator[Sequence[Object]]:
        filters = {"prefix": prefix, "delimiter": delimiter, "versions": versions, **fields}
        after_age = 0  # An `age` orders the versions of one key. With `after`, it is the cursor of the listing.
        remaining = limit
        while remaining is None or remaining > 0:
            count = PAGE_SIZE if remaining is None else min(PAGE_SIZE, remaining)
            page = await self.run_query(
                BlobQuery.LIST, bucket, **filters, after=after, after_age=after_age, count=count
            )
            yield [object_from_record(record, versions=versions) for record in page.objects]
            if not page.more:
                return
            after = page.objects[-1].key
            after_age = page.objects[-1].age if versions else 0
            if remaining is not None:
                remaining -= len(page.objects)

    async def list(
        self,
        bucket: str,
        prefix: str = "",
        *,
        delimiter: str = "",
        after: str = "",
        limit: int = PAGE_SIZE,
        deadline_s: float | None = None,
    ) -> Sequence[Object]:
        """Return up to `limit` objects whose keys start with `prefix`, in key order.

        `after` starts the listing after that key. With `delimiter`, keys that share a prefix up to the delimiter are
        returned as one entry whose `size` is None.
        """
        with self.context.within(deadline_s):
            pages = self._scan(bucket, prefix, delimiter, after, versions=False, limit=limit)
            return [entry async for page in pages for entry in page]

    async def list_with_metadata(self, bucket: str, prefix: str, limit: int) -> dict[str, Object] | None:
        """Return the objects whose keys start with `prefix` by key, with their user metadata.

        Return None if there are more than `limit`, or if the caller may not list them.
        """
        pages = self._scan(bucket, prefix, "", "", versions=False, limit=limit + 1, described=True, detailed=True)
        try:
            objects = {entry.key: entry async for page in pages for entry in page}
        except PermissionDenied:
            return None
        return objects if len(objects) <= limit else None

    async def copy(
        self, bucket: str, key: str, to_bucket: str, to_key: str, *, deadline_s: float | None = None
    ) -> Object:
        """Copy an object with its metadata, and return the metadata of the copy.

        If the source is overwritten during the call, the copy is one of the two versions.
        """
        with self.context.each_request_within(deadline_s):
            record = await self.find(bucket, key)
            return await self.copy_record({"bucket": bucket, "key": key}, record, to_bucket, validate_key(to_key))

    # -- URLs ----------------------------------------------------------------------------------------------------------

    async def presign(
        self,
        bucket: str,
        key: str,
        *,
        method: str = "GET",
        expires: int = 3600,
        edge: bool = False,
        deadline_s: float | None = None,
    ) -> str:
        """Return a presigned URL that allows one HTTP `method` on an object for `expires` seconds (at most 7 days).

        The URL has the rights of this client's login. With `edge`, it leads through the edge's cache. The bucket
        needs a route there: see `Edge.bucket`.
        """
        if method not in PRESIGNED_METHODS:
            raise invalid("method", f"{method!r}, must be one of {', '.join(PRESIGNED_METHODS)}")
        expires_s = as_int(expires, "expires", 1, EXPIRES_S_MAX)
        with self.context.within(deadline_s):
            address, user, secret = await find_variables(self.context, "aws", "s3", SIGNING_VARIABLES)
            if edge:
                extensions.require("edge", "edge")
                (address,) = await find_variables(self.context, "edge", "edge", ["TENFOLD_EDGE_URL"])
        region = os.environ.get("AWS_DEFAULT_REGION", "us-east-1")
        path = f"/{bucket}/{validate_key(key)}"
        now_s = self.now_ms() // 1000
        return presign_url(method, address, path, user, secret, region, now_s, expires_s)
