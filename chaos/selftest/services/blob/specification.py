"""The specification of blobs: which replies docs/services/blobs.md and the Python reference allow.

`selftest/specification.py` explains the vocabulary. The state covers the buckets of one client that makes one call at a
time. Suspended versioning and multipart uploads, which the Python API does not expose, follow Amazon S3.
"""

import hashlib
import hmac
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from tenfold.chaos.selftest.specification import (
    ANY,
    Call,
    Chosen,
    Fields,
    OneOf,
    Refused,
    Specification,
    Timer,
    require,
)

KEY_BYTES_MAX = 1024
TAGS_MAX = 10
URL_S_MAX = 7 * 86_400
INLINE_BYTES_MAX = 32 * 1024
NULL = "null"
"""The id of a version that was written while versioning was off."""

Record = dict[str, Any]
Fence = Sequence[Any] | None
"""A lock's name and a fencing token."""


@dataclass(eq=False)
class Version:
    """One version of an object. A delete marker has no data. A timer of 0 s stands for a point in time."""

    data: bytes | None
    written: Timer
    etag: Chosen = field(default_factory=lambda: Chosen(value=""))
    content_type: str = ""
    meta: Record = field(default_factory=dict)
    tags: Record = field(default_factory=dict)
    file_time: int | None = None
    id: Chosen = field(default_factory=lambda: Chosen(value=NULL))
    superseded: Timer | None = None


@dataclass
class Upload:
    id: Chosen
    key: str
    begun: Timer
    parts: dict[int, bytes] = field(default_factory=dict)


@dataclass
class Bucket:
    name: str
    versioning: str = ""  # or "Enabled", or "Suspended"
    encrypted: bool = False
    coding: str = ""
    objects: dict[str, list[Version]] = field(default_factory=dict)  # Each key's versions, the newest last.
    uploads: list[Upload] = field(default_factory=list)
    rules: dict[str, dict[str, float]] = field(default_factory=dict)  # The ages, by prefix.
    notices: dict[tuple[str, str, str, str], Sequence[str]] = field(default_factory=dict)
    """The kinds of events, by queue, stream, prefix and suffix."""

    def ages(self, key: str, kind: str) -> list[float]:
        return [ages[kind] for prefix, ages in self.rules.items() if key.startswith(prefix) and ages[kind]]


class BlobsSpecification(Specification):
    """`client.blob`. `shards` has the shard of each bucket and lock."""

    atomic = ("create", "drop", "configure", "put", "update_metadata", "delete", "begin_upload", "abort_upload")

    def __init__(self, shards: dict[str, int]) -> None:
        self.shards = shards
        self.by_name: dict[str, Bucket] = {}
        self.etags: dict[tuple[bytes, str], Chosen] = {}  # by the data's digest and the kind of upload
        self.version_ids: dict[tuple[str, str], list[Chosen]] = {}
        self.completed_uploads: list[str] = []
        self.used_tokens: list[str] = []
        self.events: dict[str, list[Record]] = {"queue": [], "stream": []}
        self.holder: Chosen | None = None
        self.highest_tokens: dict[int, int] = {}  # by shard
        self.opened = b""
        self.position = 0

    # Buckets

    def create(
        self,
        call: Call,
        bucket: str,
        *,
        versions: bool | None = None,
        encrypted: bool | None = None,
        coding: str | None = None,
        exist_ok: bool = True,
    ) -> None:
        lacks_nodes = bool(coding) and call.may()
        if lacks_nodes or not re.fullmatch(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]", bucket):
            raise Refused("INVALID_ARGUMENT")
        if (old := self.by_name.get(bucket)) is None:
            self.by_name[bucket] = Bucket(bucket, "Enabled" if versions else "", bool(encrypted), coding or "")
            return
        settings = (versions, old.versioning == "Enabled"), (encrypted, old.encrypted), (coding, old.coding)
        if not exist_ok or any(passed not in (None, stored) for passed, stored in settings):
            raise Refused("ALREADY_EXISTS")

    def configure(self, call: Call, bucket: str, **settings: str) -> None:
        """Change `versioning` or `coding`, as S3 clients can. Existing objects stay as they are."""
        vars(self._settled(call, bucket)).update(settings)

    def settings(self, call: Call, bucket: str) -> object:
        found = self._bucket(bucket)
        rules = [
            _message(
                id=ANY,
                prefix=prefix,
                gone_ms=round(1000 * ages["after"]),
                older_gone_ms=round(1000 * ages["older"]),
                upload_gone_ms=round(1000 * ages["unfinished"]),
                markers_gone=bool(ages["older"]),
            )
            for prefix, ages in found.rules.items()
        ]
        notices = [
            _message(
                id=ANY, events=ANY, queue=queue, topic=stream, partitions=stream and 1, prefix=prefix, suffix=suffix
            )
            for queue, stream, prefix, suffix in found.notices
        ]
        versions = found.versioning == "Enabled"
        return Fields(versions=versions, encrypted=found.encrypted, coding=found.coding, rules=rules, notices=notices)

    def buckets(self, call: Call) -> object:
        return [Fields(name=name) for name in sorted(self.by_name)]

    def drop(self, call: Call, bucket: str) -> None:
        """Old versions and delete markers prevent it. Unfinished uploads and all rules are deleted with the bucket."""
        if any(self._settled(call, bucket).objects.values()):
            raise Refused("CONDITION_FAILED", type="TenfoldError")
        del self.by_name[bucket]

    def _bucket(self, name: str) -> Bucket:
        if name not in self.by_name:
            raise _not_found()
        return self.by_name[name]

    # Writes

    def put(
        self,
        call: Call,
        bucket: str,
        key: str,
        data: bytes,
        *,
        content_type: str = "",
        meta: Record | None = None,
        if_absent: bool = False,
        if_etag: str = "",
        if_fence: Fence = None,
    ) -> object:
        self._validate(call, bucket, key)
        found = self._fenced(call, bucket, if_fence)
        old = self._object(call, found, key)
        _match(old, if_etag)
        if if_absent and old:
            raise Refused("CONDITION_FAILED", type="PreconditionFailed")
        new = Version(data, call.start_timer(0), self._etag(data), content_type, meta or {})
        return self._store(found, key, new)

    def put_many(self, call: Call, bucket: str, keys: Sequence[str]) -> object:
        return [self.put(call, bucket, key, b"") for key in keys]

    def abandon(self, call: Call, bucket: str, key: str) -> None:
        """A `put` whose source raises an exception stores nothing. Nor does a file whose block raises one."""
        if bucket not in self.by_name and call.may():
            raise _not_found()

    def write(self, call: Call, bucket: str, key: str, data: bytes, *, content_type: str = "") -> None:
        """Write to a file from `open`, and end its block."""
        self.put(call, bucket, key, data, content_type=content_type)

    def upload_file(
        self,
        call: Call,
        path: Record,
        bucket: str,
        key: str,
        *,
        content_type: str = "",
        meta: Record | None = None,
        if_changed: bool = False,
        if_fence: Fence = None,
        progress: object = None,
    ) -> object:
        """`path` has the `data` and the modification `time` of a file whose name ends in .txt."""
        found = self._fenced(call, bucket, if_fence)
        old, data = self._object(call, found, key), path["data"]
        _check_progress(call, len(data))
        if if_changed and old and (len(old.data or b""), old.file_time) == (len(data), path["time"]):
            return Fields(key=key, size=len(data), etag=old.etag)
        new = Version(data, call.start_timer(0), self._etag(data, "file"), content_type or "text/plain")
        new.meta, new.file_time = (meta or {}) | {"mtime": ANY}, path["time"]
        return self._store(found, key, new)

    def copy(self, call: Call, bucket: str, key: str, to_bucket: str, to_key: str) -> object:
        """The copy keeps the ETag, the metadata and the tags. It may replace its own source."""
        source = self._existing(call, bucket, key)
        target = self._bucket(to_bucket)
        if (bucket, key) != (to_bucket, to_key):
            self._expire(call, target, to_key)
        elif target.ages(key, "after"):  # The source may expire between the read and the write.
            self._expire(call, target, key)
        new = replace(source, written=call.start_timer(0), id=Chosen(value=NULL), superseded=None)
        return self._store(target, to_key, new)

    def update_metadata(
        self,
        call: Call,
        bucket: str,
        key: str,
        *,
        meta: Record | None = None,
        tags: Record | None = None,
        version: str = "",
    ) -> None:
        """It adds no version, sends no event, and changes neither the ETag nor the age."""
        self._validate(call, bucket, key, tags)
        found = self._existing(call, bucket, key, version)
        if meta is not None:
            found.meta, found.file_time = meta, None
        if tags is not None:
            found.tags = tags

    def delete(
        self, call: Call, bucket: str, key: str, *, version: str = "", if_etag: str = "", if_fence: Fence = None
    ) -> None:
        found = self._fenced(call, bucket, if_fence)
        _match(self._object(call, found, key, version), if_etag)
        self._delete(found, key, version, call.start_timer(0))

    def delete_list(self, call: Call, bucket: str, objects: Sequence[Record | str], *, if_fence: Fence = None) -> None:
        """`delete` with a list of objects or keys, which is not atomic."""
        for entry in objects:
            key, version = (entry, "") if isinstance(entry, str) else (entry["key"], entry["version"])
            self.delete(call, bucket, key, version=version, if_fence=if_fence)

    def delete_once(self, call: Call, bucket: str, key: str, token: str) -> None:
        """A request that is repeated with its token, as the retries of S3's SDKs are, has no second effect."""
        if token not in self.used_tokens:
            self.delete(call, bucket, key)
            self.used_tokens.append(token)

    def _delete(self, bucket: Bucket, key: str, version: str, now: Timer) -> None:
        """With versioning, a delete without a version adds a marker, even if the object does not exist."""
        if bucket.versioning and not version:
            self._store(bucket, key, Version(None, now))
        elif victim := _select(bucket.objects.get(key, []), version):
            bucket.objects[key].remove(victim)
            self._report(bucket, key, "removed", version=_shown_id(victim))

    def _store(self, bucket: Bucket, key: str, new: Version) -> Fields:
        """Add a version. Unless versioning is enabled, it replaces the one with the id "null". No id is reused."""
        versions = bucket.objects.setdefault(key, [])
        if versions:
            versions[-1].superseded = new.written
        if bucket.versioning == "Enabled":
            earlier = self.version_ids.setdefault((bucket.name, key), [])
            new.id = Chosen(unlike=["", NULL, *(known.value for known in earlier)])
            earlier.append(new.id)
        else:
            versions[:] = [old for old in versions if old.id.value != NULL]
        versions.append(new)
        fields = {"size": _size(new), "etag": new.etag, "version": _shown_id(new) if bucket.versioning else ""}
        self._report(bucket, key, "removed" if new.data is None else "created", **fields)
        return Fields(key=key, **fields)

    def _etag(self, data: bytes, kind: str = "put") -> Chosen:
        """Different data has different ETags. Equal data has the same one if it is uploaded in the same way."""
        digest = hashlib.sha256(data).digest()
        others = [etag.value for (other, _), etag in self.etags.items() if other != digest]
        return self.etags.setdefault((digest, kind), Chosen(unlike=["", *others]))

    # Reads

    def stat(self, call: Call, bucket: str, key: str, *, version: str = "") -> object:
        found = self._object(call, self._bucket(bucket), key, version)
        return found and _describe(key, found)

    def get(self, call: Call, bucket: str, key: str, *, version: str = "") -> object:
        found = self._object(call, self._bucket(bucket), key, version)
        return found and found.data

    def locate(self, call: Call, bucket: str, key: str, *, version: str = "") -> object:
        found = self._object(call, self._bucket(bucket), key, version)
        if found and found.data and len(found.data) <= INLINE_BYTES_MAX and isinstance(call.reply, list):
            return [Fields(kind="inline")] * max(1, len(call.reply))
        require(found is None or isinstance(call.reply, list), "the object exists")
        return found and ANY

    def download_file(
        self,
        call: Call,
        bucket: str,
        key: str,
        path: Record | None,
        *,
        version: str = "",
        if_changed: bool = False,
        progress: object = None,
    ) -> object:
        """`path` has the file's `data` and modification `time` before the call, and the reply has them afterwards."""
        found = self._existing(call, bucket, key, version)
        _check_progress(call, len(found.data or b""))
        if if_changed and path and (len(path["data"]), path["time"]) == (_size(found), found.file_time):
            return Fields(object=_describe(key, found), **path)
        return Fields(object=_describe(key, found), data=found.data, time=found.file_time or ANY)

    def presign(
        self, call: Call, bucket: str, key: str, secret: str, *, method: str = "GET", expires: int = 3600
    ) -> object:
        """The URL has a Signature Version 4, made with the client's `secret`. The object need not exist."""
        if not 0 < expires <= URL_S_MAX:
            raise Refused("INVALID_ARGUMENT")
        require(isinstance(call.reply, str), "no URL was returned")
        url = urlsplit(call.reply)
        query = dict(sorted(parse_qsl(url.query)))
        require(url.path == quote(f"/{bucket}/{key}"), "the URL names another object")
        require(query["X-Amz-Expires"] == str(expires), "the URL has another lifetime")
        signature, scope = query.pop("X-Amz-Signature"), query["X-Amz-Credential"].partition("/")[2]
        request = (
            method,
            url.path,
            urlencode(query, quote_via=quote),
            f"host:{url.netloc}\n",
            "host",
            "UNSIGNED-PAYLOAD",
        )
        request_hash = hashlib.sha256("\n".join(request).encode()).hexdigest()
        digest = f"AWS4{secret}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{query['X-Amz-Date']}\n{scope}\n{request_hash}"]:
            digest = hmac.digest(digest, part.encode(), "sha256")
        require(signature == digest.hex(), f"the signature is not valid for {method}")
        return ANY

    def open(
        self, call: Call, bucket: str, key: str, mode: str = "rb", *, version: str = "", content_type: str = ""
    ) -> None:
        """Open a reader, which later writes do not affect. For the mode "wb", see `write`."""
        self.opened, self.position = self._existing(call, bucket, key, version).data or b"", 0

    def seek(self, call: Call, offset: int, whence: int = 0) -> object:
        self.position = offset + (0, self.position, len(self.opened))[whence]
        return self.position

    def peek(self, call: Call, size: int = -1) -> bytes:
        return self.opened[self.position :][: None if size < 0 else size]

    def read(self, call: Call, size: int = -1) -> bytes:
        data = self.peek(call, size)
        self.position += len(data)
        return data

    blocks = read

    def scan(
        self,
        call: Call,
        bucket: str,
        prefix: str = "",
        *,
        delimiter: str = "",
        after: str = "",
        versions: bool = False,
        limit: int | None = None,
    ) -> object:
        """A common prefix counts as one entry, and is listed only if it is itself greater than `after`."""
        found = self._settled(call, bucket)
        entries: dict[str, list[Fields]] = {}
        for key, stored in found.objects.items():
            visible = stored[::-1] if versions else [newest for newest in stored[-1:] if newest.data is not None]
            if not visible or not key.startswith(prefix):
                continue
            if delimiter and delimiter in key[len(prefix) :]:
                common = key[: key.index(delimiter, len(prefix)) + len(delimiter)]
                entries[common] = [Fields(key=common, size=None, deleted=False)]
            else:
                entries[key] = [_list(key, one, one is stored[-1], versions) for one in visible]
        return [entry for key in sorted(entries) if key > after for entry in entries[key]][:limit]

    def list(
        self, call: Call, bucket: str, prefix: str = "", *, delimiter: str = "", after: str = "", limit: int = 1000
    ) -> object:
        return self.scan(call, bucket, prefix, delimiter=delimiter, after=after, limit=limit)

    def _object(self, call: Call, bucket: Bucket, key: str, version: str = "") -> Version | None:
        """A delete marker is no object, and hides the versions before it unless they are named."""
        self._expire(call, bucket, key)
        found = _select(bucket.objects.get(key, []), version)
        return found if found and found.data is not None else None

    def _existing(self, call: Call, bucket: str, key: str, version: str = "") -> Version:
        if found := self._object(call, self._bucket(bucket), key, version):
            return found
        is_marker = version and _select(self._bucket(bucket).objects.get(key, []), version)
        raise Refused("CONDITION_FAILED") if is_marker else _not_found()

    # Multipart uploads

    def begin_upload(self, call: Call, bucket: str, key: str) -> object:
        upload = Upload(Chosen(unlike=self.completed_uploads[:]), key, call.start_timer(0))
        self._bucket(bucket).uploads.append(upload)
        return upload.id

    def upload_part(self, call: Call, bucket: str, upload: str, number: int, data: bytes) -> object:
        self._upload(call, bucket, upload).parts[number] = data
        return Fields(size=len(data))

    def parts(self, call: Call, bucket: str, upload: str) -> object:
        parts = self._upload(call, bucket, upload).parts
        return [Fields(number=number, size=len(parts[number])) for number in sorted(parts)]

    def complete_upload(self, call: Call, bucket: str, upload: str, numbers: Sequence[int]) -> object:
        """The object consists of the named parts, and is as old as its upload. A repetition changes nothing."""
        if upload in self.completed_uploads:
            return ANY
        found, target = self._upload(call, bucket, upload), self._bucket(bucket)
        if not numbers:
            raise Refused("CONDITION_FAILED")
        target.uploads.remove(found)
        self.completed_uploads.append(upload)
        self._expire(call, target, found.key)
        data = b"".join(found.parts[number] for number in numbers)
        new = Version(data, replace(found.begun, end_s=call.end_s), Chosen(unlike=[""]))
        self._store(target, found.key, new)
        return {"size": len(data), "etag": new.etag}

    def abort_upload(self, call: Call, bucket: str, upload: str) -> None:
        found = self._upload(call, bucket, upload)
        self._bucket(bucket).uploads.remove(found)

    def _upload(self, call: Call, bucket: str, upload_id: str) -> Upload:
        """An upload is gone once it has been completed, aborted or expired, or its bucket has been dropped."""
        found = self._bucket(bucket)
        for upload in found.uploads:
            if upload.id.value == upload_id and not self._expire_upload(call, found, upload):
                return upload
        raise _not_found()

    # Expiration. The nodes apply the rules in the background, so an expired object may stay visible for a while.

    def expire(
        self,
        call: Call,
        bucket: str,
        prefix: str = "",
        *,
        after: float | None = None,
        older: float | None = None,
        unfinished: float | None = None,
    ) -> None:
        """A rule also applies to what was written before it was set."""
        found = self._settled(call, bucket)
        for upload in found.uploads[:]:
            self._expire_upload(call, found, upload)
        found.rules.pop(prefix, None)
        if after or older or unfinished:
            found.rules[prefix] = {"after": after or 0, "older": older or 0, "unfinished": unfinished or 0}

    def apply_rules(self, call: Call, bucket: str) -> None:
        """One pass of the background task leaves nothing that had expired before it."""
        found = self._bucket(bucket)
        for key in found.objects:
            self._expire(call, found, key, overdue=_expired(found, key, call.is_overdue, is_certain=True))
        for upload in found.uploads[:]:
            if _is_older(upload.begun, found.ages(upload.key, "unfinished"), call.is_overdue):
                found.uploads.remove(upload)

    def _settled(self, call: Call, name: str) -> Bucket:
        """Return a bucket in which any of the expired versions may have been deleted."""
        bucket = self._bucket(name)
        for key in bucket.objects if bucket.rules else ():
            self._expire(call, bucket, key)
        return bucket

    def _expire(self, call: Call, bucket: Bucket, key: str, overdue: Sequence[Version] = ()) -> None:
        """Old versions go in the order of their age. The latest expires as if it were deleted."""
        while due := _expired(bucket, key, call.may_be_due):
            versions = bucket.objects[key]
            candidates = [one for one in due if one in (due[0], versions[-1])]
            victim = call.either(candidates if any(one in overdue for one in due) else [None, *candidates])
            if victim is None:
                return
            overdue = [one for one in overdue if one is not victim]
            if victim is versions[-1] and victim.data is not None:
                self._delete(bucket, key, "", replace(victim.written, end_s=call.end_s))
            else:
                versions.remove(victim)
                self._report(bucket, key, "removed")

    def _expire_upload(self, call: Call, bucket: Bucket, upload: Upload) -> bool:
        has_expired = _is_older(upload.begun, bucket.ages(upload.key, "unfinished"), call.may_be_due) and call.may()
        if has_expired:
            bucket.uploads.remove(upload)
        return has_expired

    # Events

    def notify(
        self,
        call: Call,
        bucket: str,
        *,
        queue: str = "",
        stream: str = "",
        events: Sequence[str] | None = None,
        prefix: str = "",
        suffix: str = "",
        off: bool = False,
    ) -> None:
        if bool(queue) == bool(stream) or (off and (events or prefix or suffix)):
            raise Refused("INVALID_ARGUMENT")
        found, rule = self._settled(call, bucket), (queue, stream, prefix, suffix)
        replaced = [old for old in found.notices if old == rule or (off and old[:2] == rule[:2])]
        found.notices = {old: kinds for old, kinds in found.notices.items() if old not in replaced}
        if not off:
            found.notices[rule] = events or ("created", "removed")

    def delivered(self, call: Call, destination: str) -> object:
        """Return all events that the queue or the stream has received, sorted by bucket, key and `sequence`."""
        for name in self.by_name:
            self._settled(call, name)
        events = sorted(self.events[destination], key=lambda event: (event["bucket"], event["key"]))
        return [Fields(**event) for event in events]

    def _report(self, bucket: Bucket, key: str, kind: str, **fields: object) -> None:
        """Each rule that matches a change sends one message."""
        for (queue, _, prefix, suffix), kinds in bucket.notices.items():
            if kind in kinds and key.startswith(prefix) and key.endswith(suffix):
                event = {"bucket": bucket.name, "key": key, "kind": kind} | (fields if kind == "created" else {})
                self.events["queue" if queue else "stream"].append(event)

    # Fences

    def acquire(self, call: Call, lock: str) -> object:
        self.holder = Chosen(above=max(self.highest_tokens.values(), default=0))
        return self.holder

    def release(self, call: Call, lock: str) -> object:
        self.holder = None
        return ANY

    def _validate(self, call: Call, bucket: str, key: str, tags: Record | None = None) -> None:
        """If the bucket is missing as well, either mistake may be reported."""
        if not 0 < len(key.encode()) <= KEY_BYTES_MAX or len(tags or ()) > TAGS_MAX:
            raise _not_found() if bucket not in self.by_name and call.may() else Refused("INVALID_ARGUMENT")

    def _fenced(self, call: Call, bucket: str, fence: Fence) -> Bucket:
        """The lock's own shard requires the holder's token. Any other knows only the highest that it has seen.

        The shard stores the token even if a condition then fails.
        """
        if fence is not None and (bucket in self.by_name or call.may()):
            (lock, token), shard = fence, self.shards[bucket]
            is_held = self.holder is not None and self.holder.value == token
            if not is_held if shard == self.shards[lock] else token < self.highest_tokens.get(shard, 0):
                raise Refused("STALE_TOKEN")
            self.highest_tokens[shard] = token
        return self._bucket(bucket)


def _not_found() -> Refused:
    return Refused("CONDITION_FAILED", type="NotFound")


def _message(**fields: object) -> Record:
    """A protobuf message leaves out its empty fields."""
    return {"type": ANY} | {name: value for name, value in fields.items() if value}


def _check_progress(call: Call, size: int) -> None:
    """The reply to a transfer lists the calls of `progress`. A skipped or empty one need not make any."""
    if reports := call.reply.get("progress"):
        require(all(0 <= done <= total == size for done, total in reports), f"the progress was not within {size} bytes")
        require(reports[-1][0] == size, "the progress did not reach the end")


def _select(versions: list[Version], version_id: str) -> Version | None:
    return next((one for one in reversed(versions) if version_id in ("", one.id.value)), None)


def _match(found: Version | None, etag: str) -> None:
    """No ETag matches a missing object."""
    if etag and (found is None or found.etag.value != etag):
        raise Refused(
            "CONDITION_FAILED", type="PreconditionFailed" if found else OneOf("PreconditionFailed", "NotFound")
        )


def _is_older(since: Timer, ages: list[float], has_passed: Callable[[Timer], bool]) -> bool:
    return any(has_passed(replace(since, seconds=age)) for age in ages)


def _expired(bucket: Bucket, key: str, has_passed: Callable[[Timer], bool], is_certain: bool = False) -> list[Version]:
    """If a version's successor has been deleted, its time may count from that successor or from the next."""
    if not (versions := bucket.objects.get(key)):
        return []
    older, latest = bucket.ages(key, "older"), versions[-1]
    due = [
        one
        for one, successor in pairwise(versions)
        if _is_older(successor.written if is_certain else one.superseded or one.written, older, has_passed)
    ]
    if latest.data is None:
        return [latest] if older and len(versions) == 1 else due
    return [*due, latest] if _is_older(latest.written, bucket.ages(key, "after"), has_passed) else due


def _size(version: Version) -> int | None:
    return None if version.data is None else len(version.data)


def _shown_id(version: Version) -> object:
    return OneOf("", NULL) if version.id.value == NULL else version.id


def _list(key: str, version: Version, is_latest: bool, lists_versions: bool) -> Fields:
    """Only a listing of versions shows the id "null"."""
    shown = version.id if lists_versions or version.id.value != NULL else ""
    is_marker = version.data is None
    return Fields(key=key, size=_size(version), etag=version.etag, version=shown, latest=is_latest, deleted=is_marker)


def _describe(key: str, version: Version) -> Fields:
    content_type = version.content_type or "binary/octet-stream"
    listed = _list(key, version, is_latest=True, lists_versions=False).fields | {"latest": ANY}
    return Fields(**listed, content_type=content_type, meta=version.meta, tags=version.tags)
