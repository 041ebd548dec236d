"""The operations on buckets and objects."""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from io import BytesIO
from pathlib import Path
from types import MappingProxyType
from typing import Any

from tenfold.chaos.selftest.sequences.conformance import to_plain
from tenfold.chaos.selftest.sequences.dice import FLAG, Maybe, around, count_back, expand, payload, recent
from tenfold.chaos.selftest.sequences.fenced_table import FENCE, FencedTable
from tenfold.chaos.selftest.sequences.replies import DataLost
from tenfold.chaos.selftest.sequences.specified_table import SHORT_TIMERS_S
from tenfold.chaos.selftest.sequences.table import (
    LONG_S,
    Role,
    all_of,
    on_real_nodes,
    operation,
    reply_of,
    with_true_clocks,
)
from tenfold.chaos.selftest.services.blob.lost_chunks import find_lost_chunk
from tenfold.chaos.selftest.services.blob.specification import BlobsSpecification
from tenfold.client.blob.bodies import single_block
from tenfold.client.blob.events import BlobEvent
from tenfold.client.blob.state import Object
from tenfold.client.blob.store import DELETE_BATCH_SIZE
from tenfold.cluster.errors import Code, TenfoldError, not_found
from tenfold.cluster.formats.chunks import BLOCK_BYTES, INLINE_BYTES_MAX
from tenfold.proto.gen.blob_pb2 import BlobOp, BlobQuery

BUCKETS = ("main", "main", "main", "other")
KEYS = ("a", "b", "d/a", "d/é.txt")
PREFIXES = ("", "", "d/", "m/")
SHARED_KEYS = ("s/a", "s/b")
"""Few operations write them, so that their objects outlive rounds of garbage collection."""
EXPIRING = "a"
"""The only key with short rules. Each version that may have expired multiplies the possible states."""
DATA = payload(INLINE_BYTES_MAX, BLOCK_BYTES, 1000, 2 * BLOCK_BYTES)
TEXTS = Maybe([{}, {"k": "v"}, {"l": "", "m": "n"}])
CONTENT_TYPE = Maybe(["text/plain", "a/b"])
AGES = Maybe([0, LONG_S, 99 * LONG_S])
VERSION = Maybe(recent)
INVALID = ({"key": ""}, {"key": "k" * 1025}, {"tags": dict.fromkeys("abcdefghijk", "")})
UPLOADS_KEPT = 4
PEEK_COUNT = 100
UNREADABLE = (Code.UNAVAILABLE, Code.DEADLINE_PASSED, Code.DEADLINE_EXCEEDED)


class Buckets(FencedTable):
    """Two buckets, which may be in different shards, a lock in the first one's shard, and a queue and a topic."""

    name = service = "blob"
    specification = BlobsSpecification
    sequences = 16
    opening = ("create", "share_files")
    routine = "put"
    timed = ("expire_soon",)
    excluded = MappingProxyType({"presign.edge": "It needs an extension, whose own tests follow such URLs."})

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._names = [self.prefix + "main", self.prefix + "other"]
        self._lock = "{" + self._names[0] + "}lock"
        self._events = self.prefix + "events"
        self._has_notifications = False
        self._has_rules = False
        self._seen: dict[tuple[str, str], dict[tuple[str, str], Object]] = {}
        self._uploads: list[tuple[str, str, str]] = []  # the bucket, the key and the id
        self._requests = 0

    def initial_state(self) -> BlobsSpecification:
        return BlobsSpecification({name: self._shards_of(name).pop() for name in (*self._names, self._lock)})

    def shards(self) -> set[int]:
        notified = [self._events, f"{self._events}-0"] if self._has_notifications else []
        return self._shards_of(*self._names, *notified)

    def forget_metadata(self) -> None:
        self.client.blob._store._settings_cache.forget_all()

    @property
    def _blob(self) -> Any:
        return self.checked(self.client.blob)

    async def _execute(self, kind: BlobOp.Kind.ValueType, bucket: str, **fields: Any) -> None:
        await self.client.blob._store.execute(kind, bucket, **fields)

    async def _scan(self, bucket: str, **options: Any) -> list[Object]:
        async def read() -> list[Object]:
            return [entry async for entry in self.client.blob.scan(bucket, **options)]

        return await self.check("scan", read(), bucket, **options)

    async def _existing(self, bucket: str, key: str) -> tuple[str, str]:
        """Return this object if it exists or has existed, and otherwise another one if there is any."""
        name = self.prefix + bucket
        if (name, key) in self._seen:
            return name, key
        keys = [entry.key for entry in await self._blob.list(name, limit=len(KEYS))]
        return name, key if key in keys or not keys else keys[0]

    async def _options(self, bucket: str, key: str, fence: str = "", **options: Any) -> dict[str, Any]:
        """Replace the positions in `version` and `if_etag` by those of versions that the key has or has had."""
        if options.keys() & {"version", "if_etag"}:
            for entry in reversed(await self._scan(bucket, prefix=key, versions=True)):
                if entry.key == key:
                    seen = self._seen.setdefault((bucket, key), {})
                    seen.pop((entry.version, entry.etag), None)
                    seen[entry.version, entry.etag] = entry
        versions = list(self._seen.get((bucket, key), {}).values())
        for option, field in (("version", "version"), ("if_etag", "etag")):
            if option in options:
                options[option] = getattr(count_back(versions, options[option]), field) if versions else ""
        return options | await self._fence(fence)

    async def _read_data(self, bucket: str, entry: Object) -> object:
        try:
            return await self.client.blob.get(bucket, entry.key, version=entry.version)
        except TenfoldError as error:
            # A read has the same errors in an outage.
            if error.code in UNREADABLE and (
                chunk := await find_lost_chunk(self.side.client.blob._store, bucket, entry)
            ):
                raise DataLost(
                    f"every node answered, and they lack {chunk} of the object {bucket}/{entry.key}"
                ) from None
            raise

    async def _apply_rules(self, bucket: str) -> None:
        """Run a pass of the background task, which may otherwise take an hour to come."""
        cursor: dict[str, Any] = {}
        while (result := await self.client.blob._store.execute(BlobOp.EXPIRE, bucket, **cursor)).has_more:
            cursor = {"key": result.after, "upload": result.upload}

    async def _read_bucket(self, bucket: str) -> None:
        if self._has_rules:
            await self.check("apply_rules", self._apply_rules(bucket), bucket)
        await self._blob.settings(bucket)
        for entry in await self._scan(bucket, versions=True):
            if entry.key in KEYS + SHARED_KEYS and not entry.deleted:
                await self._blob.stat(bucket, entry.key, version=entry.version)
                await self.check("get", self._read_data(bucket, entry), bucket, entry.key, version=entry.version)

    async def _read_events(self, destination: str) -> list[BlobEvent]:
        for shard in sorted(self._shards_of(*self._names)):
            await self.client.txn.deliver_outbox(shard)
        bodies: list[bytes] = []
        if destination == "stream":
            bodies = [record.value or b"" async for record in self.client.stream.records(self._events)]
        cursor = None
        while destination == "queue":
            page = await self.client.queue.peek(self._events, count=PEEK_COUNT, cursor=cursor)
            bodies += [message.body for message in page.messages]
            if not (cursor := page.cursor):
                break
        # Reversed, so that two events with the same `sequence` end up in the wrong order.
        return sorted(map(BlobEvent.decode, bodies[::-1]), key=lambda event: (event.bucket, event.key, event.sequence))

    async def contents(self) -> None:
        for bucket in self._names:
            await reply_of(self._read_bucket(bucket))
        for bucket, key, upload in self._uploads:
            await reply_of(self.check("parts", self._parts(bucket, key, upload), bucket, upload))
        for destination in ("queue", "stream") if self._has_notifications else ():
            await self.check("delivered", self._read_events(destination), destination)

    async def remove(self) -> None:
        for bucket in ("main", "other"):
            await reply_of(self.empty(bucket, drops=True))
        await self._release()
        await self.contents()
        if self._has_notifications:
            self._has_notifications = False
            await self.client.queue.drop(self._events)
            await self.client.stream.drop(self._events)

    # -- buckets -------------------------------------------------------------------------------------------------------

    @operation(Role.CHANGES, versions=(False, True), encrypted=FLAG, is_coded=FLAG)
    async def create(self, versions: bool, encrypted: bool = False, is_coded: bool = False) -> None:
        encrypted &= not self.side.conditions.is_simulated  # The master key is a file.
        create = partial(self._blob.create, self._names[0], versions=versions or None, encrypted=encrypted or None)
        await self._blob.create(self._names[1])
        if is_coded:
            await reply_of(create(coding="2+1"))
        await create()

    @operation(
        Role.CHANGES,
        bucket=BUCKETS,
        settings=({"versioning": "Enabled"}, {"versioning": "Suspended"}, {"coding": "2+1"}, {"coding": ""}),
    )
    async def set_up(self, bucket: str, settings: dict[str, str]) -> None:
        name = self.prefix + bucket
        change = self._execute(BlobOp.CONFIGURE_BUCKET, name, settings=settings, fields=list(settings))
        await self.check("configure", change, name, **settings)

    @operation(
        Role.CHANGES,
        1,
        with_true_clocks,
        bucket=BUCKETS,
        prefix=(*PREFIXES, EXPIRING),
        after=AGES,
        older=AGES,
        unfinished=AGES,
    )
    async def expire(self, bucket: str, prefix: str, **ages: float) -> None:
        self._has_rules = True
        await self._blob.expire(self.prefix + bucket, prefix, **ages)

    @operation(
        Role.CHANGES,
        1.5,
        with_true_clocks,
        bucket=BUCKETS,
        kind=("after", "after", "older", "unfinished"),
        seconds=SHORT_TIMERS_S,
    )
    async def expire_soon(self, bucket: str, kind: str, seconds: float) -> None:
        await self.expire(bucket, EXPIRING, **{kind: seconds})
        if kind == "unfinished":
            await self.begin_upload(bucket, EXPIRING, "1B#0")
        for _ in range({"after": 1, "older": 2}.get(kind, 0)):
            await self.put(bucket, EXPIRING, "1B#0")

    @operation(
        Role.CHANGES,
        1.5,
        bucket=BUCKETS,
        target=("queue", "stream"),
        events=Maybe([["created"], ["removed"]]),
        prefix=PREFIXES,
        suffix=Maybe([".txt"]),
        off=Maybe([False, True]),
    )
    async def notify(self, bucket: str, target: str, **options: Any) -> None:
        if not self._has_notifications:
            await self.client.stream.create(self._events)
            await self.client.queue.create(self._events)
            self._has_notifications = True
        await self._blob.notify(self.prefix + bucket, **{target: self._events}, **options)

    @operation(Role.DRAINS, bucket=BUCKETS, drops=lambda dice: dice.randrange(6) == 0, fence=FENCE)
    async def empty(self, bucket: str, drops: bool = False, fence: str = "") -> None:
        name = self.prefix + bucket
        options = await self._options(name, "", fence)
        versions = await self._scan(name, versions=True)
        await self.check("delete_list", self.client.blob.delete(name, versions, **options), name, versions, **options)
        if drops:
            await self._blob.drop(name)

    @operation(Role.DRAINS, 0.5, bucket=BUCKETS, versions=(False, True))
    async def recreate(self, bucket: str, versions: bool) -> None:
        await reply_of(self._blob.drop(self.prefix + bucket))
        await reply_of(self.empty(bucket, drops=True))
        await self._blob.create(self.prefix + bucket, versions=versions, exist_ok=False)

    @operation(
        Role.READS,
        2,
        bucket=BUCKETS,
        prefix=PREFIXES,
        delimiter=Maybe("/"),
        after=Maybe(KEYS),
        limit=(1, 3, 200),
        versions=FLAG,
    )
    async def list_objects(self, bucket: str, versions: bool = False, **options: Any) -> None:
        async def own_buckets() -> object:
            return [entry for entry in await self.client.blob.buckets() if entry.name in self._names]

        await self._scan(self.prefix + bucket, versions=versions, **options)
        await self._blob.list(self.prefix + bucket, **options)
        await self.check("buckets", own_buckets())

    # -- objects -------------------------------------------------------------------------------------------------------

    @operation(
        Role.FILLS,
        8,
        bucket=BUCKETS,
        key=KEYS,
        data=DATA,
        content_type=CONTENT_TYPE,
        meta=TEXTS,
        condition=Maybe([{"if_absent": True}, {"if_etag": 0}, {"if_etag": 1}]),
        fence=FENCE,
        form=lambda dice: dice.choice(["", "", "text", "file", "pieces", "async pieces"]),
    )
    async def put(self, bucket: str, key: str, data: str, condition: Any = (), form: str = "", **options: Any) -> None:
        name, content = self.prefix + bucket, expand(data) + ("é".encode() if form == "text" else b"")
        options = await self._options(name, key, **options, **dict(condition))
        request = self.client.blob.put(name, key, _as_source(content, form), **options)
        await self.check("put", request, name, key, content, **options)

    @operation(Role.CHANGES, 0.5, mistake=range(len(INVALID)))
    async def write_invalid(self, mistake: int) -> None:
        arguments: dict[str, Any] = {"bucket": self._names[0], "key": "b", "meta": {}, **INVALID[mistake]}
        if "tags" not in arguments:
            await reply_of(self._blob.put(data=b"", **arguments))
        await self._blob.update_metadata(**arguments)

    @operation(Role.FILLS, 0.5, bucket=BUCKETS, count=around(10, DELETE_BATCH_SIZE))
    async def put_many(self, bucket: str, count: int) -> None:
        name, keys = self.prefix + bucket, [f"m/{number}" for number in range(count)]
        await self.check("put_many", all_of(self.client.blob.put(name, key, "") for key in keys), name, keys)

    @operation(Role.CHANGES, 0.5, bucket=BUCKETS, key=KEYS, data=DATA, is_file=(False, True))
    async def abandon(self, bucket: str, key: str, data: str, is_file: bool) -> None:
        name = self.prefix + bucket

        async def first_half() -> AsyncIterator[bytes]:
            yield expand(data)
            raise InterruptedError

        async def upload() -> None:
            with suppress(InterruptedError):
                if is_file:
                    async with self.side.client.blob.open(name, key, "wb") as file:
                        await file.write(expand(data))
                        raise InterruptedError
                await self.side.client.blob.put(name, key, first_half())

        await self.check("abandon", upload(), name, key)

    @operation(Role.FILLS, 1, on_real_nodes, bucket=BUCKETS, key=KEYS, data=DATA, content_type=CONTENT_TYPE)
    async def write(self, bucket: str, key: str, data: str, **options: Any) -> None:
        async def write() -> None:
            async with self.client.blob.open(self.prefix + bucket, key, "wb", **options) as file:
                for piece in _split(expand(data)):
                    await file.write(piece)

        await self.check("write", write(), self.prefix + bucket, key, expand(data), **options)

    @operation(
        Role.FILLS,
        1,
        on_real_nodes,
        bucket=BUCKETS,
        key=KEYS,
        data=DATA,
        content_type=CONTENT_TYPE,
        meta=TEXTS,
        if_changed=FLAG,
        fence=FENCE,
        time=(1000, 2000),
    )
    async def upload_file(self, bucket: str, key: str, data: str, time: int = 1000, **options: Any) -> None:
        name, content = self.prefix + bucket, expand(data)
        options = await self._options(name, key, **options)
        reports: list[tuple[int, int]] = []

        async def upload() -> object:
            with tempfile.NamedTemporaryFile(suffix=".txt") as file:
                _write_file(Path(file.name), content, time)
                entry = await self.client.blob.upload_file(
                    file.name, name, key, progress=lambda *report: reports.append(report), **options
                )
            return to_plain(entry) | {"progress": reports}

        await self.check("upload_file", upload(), {"data": content, "time": time}, name, key, **options)

    @operation(
        Role.READS,
        1,
        on_real_nodes,
        bucket=BUCKETS,
        key=KEYS,
        version=VERSION,
        if_changed=FLAG,
        time=Maybe([1000, 2000]),
    )
    async def download_file(self, bucket: str, key: str, time: int = 0, **options: Any) -> None:
        """With a `time`, the file exists already, with other data of the object's size."""
        name, key = await self._existing(bucket, key)
        options = await self._options(name, key, **options)
        latest = await self._blob.stat(name, key) if time else None
        before = latest and {"data": b"-" * latest.size, "time": time}
        reports: list[tuple[int, int]] = []

        async def download() -> object:
            with tempfile.TemporaryDirectory() as folder:
                path = Path(folder, "object")
                if before:
                    _write_file(path, **before)
                entry = await self.client.blob.download_file(
                    name, key, path, progress=lambda *report: reports.append(report), **options
                )
                return {"object": entry, "progress": reports} | await asyncio.to_thread(_read_file, path)

        await self.check("download_file", download(), name, key, before, **options)

    @operation(
        Role.READS,
        0.5,
        on_real_nodes,
        key=(*KEYS, "a b+c%20/../?#"),
        method=Maybe(["PUT", "HEAD", "DELETE"]),
        expires=Maybe([0, 1, 604_800, 604_801]),
    )
    async def presign(self, key: str, **options: Any) -> None:
        """The URL is not followed, because that would start the S3 protocol, which is an extension, on the nodes."""
        if secret := self.side.variables.get("AWS_SECRET_ACCESS_KEY"):
            request = self.client.blob.presign(self._names[0], key, **options)
            await self.check("presign", request, self._names[0], key, secret, **options)

    @operation(Role.READS, 2, bucket=BUCKETS, key=KEYS, version=VERSION, locates=FLAG)
    async def get(self, bucket: str, key: str, locates: bool = False, **options: Any) -> None:
        name = self.prefix + bucket
        options = await self._options(name, key, **options)
        await self._blob.stat(name, key, **options)
        await (self._blob.locate if locates else self._blob.get)(name, key, **options)

    @operation(
        Role.CHANGES, 2, bucket=BUCKETS, key=KEYS, version=VERSION, start=around(BLOCK_BYTES, 1000), deletes=FLAG
    )
    async def read_range(self, bucket: str, key: str, start: int, deletes: bool = False, **options: Any) -> None:
        """The object may be deleted while it is open. Its files then stay for a time that the simulator shortens."""
        name, key = await self._existing(bucket, key)
        options = await self._options(name, key, **options)
        files: list[Any] = []

        async def open_file() -> None:
            files.append(await stack.enter_async_context(self.client.blob.open(name, key, "rb", **options)))

        async def seek(offset: int, whence: int) -> object:
            return files[0].seek(offset, whence)

        async def read_blocks(size: int) -> bytes:
            return b"".join([block async for block in files[0].blocks(size)])

        async with AsyncExitStack() as stack:
            await self.check("open", open_file(), name, key, **options)
            size = await self.check("seek", seek(0, os.SEEK_END), 0, os.SEEK_END)
            if deletes and isinstance(size, int) and size <= INLINE_BYTES_MAX:
                await self._blob.delete(name, key, **options)
            await self.check("seek", seek(start, os.SEEK_SET), start)
            await self.checked(files[0]).peek(3)
            await self.checked(files[0]).read(BLOCK_BYTES)
            if await self.check("seek", seek(0, os.SEEK_CUR), 0, os.SEEK_CUR):
                await self.check("seek", seek(-1, os.SEEK_CUR), -1, os.SEEK_CUR)
            await self.check("blocks", read_blocks(start), start)
            await self.checked(files[0]).read()

    @operation(Role.CHANGES, 3, bucket=BUCKETS, key=KEYS, version=VERSION, meta=TEXTS, tags=TEXTS)
    async def update_metadata(self, bucket: str, key: str, **options: Any) -> None:
        name, key = await self._existing(bucket, key)
        await self._blob.update_metadata(name, key, **await self._options(name, key, **options))

    @operation(Role.CHANGES, 4, bucket=BUCKETS, key=KEYS, to_bucket=BUCKETS, to_key=KEYS)
    async def copy(self, bucket: str, key: str, to_bucket: str, to_key: str) -> None:
        await self._blob.copy(*await self._existing(bucket, key), self.prefix + to_bucket, to_key)

    @operation(Role.CHANGES, bucket=BUCKETS, key=SHARED_KEYS, to_key=Maybe(SHARED_KEYS), deletes=FLAG)
    async def share_files(self, bucket: str, key: str, to_key: str = "", deletes: bool = False) -> None:
        """A copy of a large object shares the files of its source, which it may replace or outlive."""
        name = self.prefix + bucket
        await self.put(bucket, key, f"{INLINE_BYTES_MAX + 1}B#{key}")
        await self._blob.copy(name, key, name, to_key or key)
        if deletes and to_key not in ("", key):
            await self._blob.delete(name, key)

    @operation(Role.DRAINS, 5, bucket=BUCKETS, key=KEYS, version=VERSION, if_etag=Maybe([0, 0, 1]), fence=FENCE)
    async def delete(self, bucket: str, key: str, **options: Any) -> None:
        await self._blob.delete(self.prefix + bucket, key, **await self._options(self.prefix + bucket, key, **options))

    @operation(Role.DRAINS, bucket=BUCKETS, keys=lambda dice: dice.sample(KEYS, dice.randint(1, 3)), fence=FENCE)
    async def delete_keys(self, bucket: str, keys: list[str], fence: str = "") -> None:
        name, options = self.prefix + bucket, await self._fence(fence)
        await self.check("delete_list", self.client.blob.delete(name, iter(keys), **options), name, keys, **options)

    @operation(Role.CHANGES, 2, bucket=BUCKETS, key=KEYS, ending=("overwritten", "deleted", "version deleted"))
    async def use_outdated(self, bucket: str, key: str, ending: str) -> None:
        """Pass the ETag and the version of a former object to each call that takes them."""
        name, blob = self.prefix + bucket, self._blob
        former = await blob.put(name, key, b"former")
        if ending == "overwritten":
            await blob.put(name, key, b"latest")
        else:
            await blob.delete(name, key, version=former.version if ending == "version deleted" else "")
        await reply_of(blob.put(name, key, b"revived", if_etag=former.etag))
        await reply_of(blob.delete(name, key, if_etag=former.etag))
        for call in (blob.stat, blob.get, partial(blob.update_metadata, tags={"k": "v"}), blob.delete):
            await reply_of(call(name, key, version=former.version))

    @operation(Role.DRAINS, bucket=BUCKETS, key=KEYS)
    async def delete_with_token(self, bucket: str, key: str) -> None:
        self._requests += 1
        name, token = self.prefix + bucket, f"{self.prefix}{self._requests}"
        delete = partial(self._execute, BlobOp.DELETE, name, targets=[{"key": key}], token=token.encode())
        await self.idempotent(lambda: self.check("delete_once", delete(), name, key, token))

    # -- multipart uploads, which `upload_file` uses only from 16 MiB on -----------------------------------------------

    async def _parts(self, bucket: str, key: str, upload: str) -> list[dict[str, Any]]:
        answer = await self.client.blob._store.run_query(BlobQuery.PARTS, bucket, key=key, upload=upload, count=100)
        if answer.uploads[0].completed:
            raise not_found("NoSuchUpload: the upload is completed")
        return [{"number": part.number, "etag": part.etag, "size": part.size} for part in answer.parts]

    @operation(Role.FILLS, 2, bucket=BUCKETS, key=KEYS, data=DATA)
    async def begin_upload(self, bucket: str, key: str, data: str) -> None:
        name = self.prefix + bucket

        async def begin() -> str:
            return (await self.client.blob._store.execute(BlobOp.BEGIN_UPLOAD, name, key=key)).upload

        self._uploads.append((name, key, await self.check("begin_upload", begin(), name, key)))
        del self._uploads[:-UPLOADS_KEPT]
        await self.upload_part(0, 1, data)

    @operation(Role.CHANGES, 2, position=recent, part=(1, 2, 3), data=DATA)
    async def upload_part(self, position: int, part: int, data: str) -> None:
        if self._uploads:
            bucket, key, upload = count_back(self._uploads, position)
            request = self.client.blob._store.upload_and_commit(
                bucket, key, lambda: single_block(expand(data)), part={"number": part}, upload=upload
            )
            await self.check("upload_part", request, bucket, upload, part, expand(data))

    @operation(Role.FILLS, 3, bucket=BUCKETS, key=KEYS, data=DATA, skipped_parts=(0, 0, 1), position=Maybe(recent))
    async def complete_upload(
        self, bucket: str, key: str, data: str, skipped_parts: int, position: int | None = None
    ) -> None:
        """Complete an earlier upload, which may have ended. Without a `position`, the other arguments begin one."""
        if position is None or not self._uploads:
            await self.begin_upload(bucket, key, data)
            await self.upload_part(0, 2, f"{skipped_parts + 1}B#0")
        name, key, upload = count_back(self._uploads, position or 0)
        listed = await reply_of(self.check("parts", self._parts(name, key, upload), name, upload))
        parts = [{"number": 1, "etag": "00"}] if isinstance(listed, str) else listed[skipped_parts:] or listed
        # Only a resumable upload may have parts of less than 5 MiB before its last.
        fields: dict[str, Any] = {"key": key, "upload": upload, "parts": parts, "resumable": len(parts) > 1}

        async def complete() -> object:
            result = await self.client.blob._store.execute(BlobOp.COMPLETE_UPLOAD, name, **fields)
            return {"etag": result.etag, "size": result.size}

        numbers = [part["number"] for part in parts]
        await self.idempotent(lambda: self.check("complete_upload", complete(), name, upload, numbers))

    @operation(Role.DRAINS, position=recent)
    async def abort_upload(self, position: int) -> None:
        if self._uploads:
            bucket, key, upload = count_back(self._uploads, position)
            abort = self._execute(BlobOp.ABORT_UPLOAD, bucket, key=key, upload=upload)
            await self.check("abort_upload", abort, bucket, upload)


def _split(data: bytes) -> list[bytes]:
    """One piece is empty, and none ends where a block does."""
    return [data[:1], b"", data[1:-7], data[1:][-7:]]


def _as_source(data: bytes, form: str) -> Any:
    """Return the data in a form that `put` accepts, and can read again for a retry."""

    async def pieces() -> AsyncIterator[memoryview]:
        for piece in _split(data):
            yield memoryview(piece)

    match form:
        case "text":
            return data.decode()
        case "file":
            file = BytesIO(b"head" + data)
            file.seek(len(b"head"))
            return file
        case "pieces":
            return partial(_split, data)
    return pieces if form else data


def _write_file(path: Path, data: bytes, time: int) -> None:
    path.write_bytes(data)
    os.utime(path, (time, time))


def _read_file(path: Path) -> dict[str, object]:
    return {"data": path.read_bytes(), "time": path.stat().st_mtime}


TABLES = (Buckets,)
