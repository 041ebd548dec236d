"""The metadata of buckets and objects that callers receive, and its conversion from protobuf messages.

In the messages, `about` holds an object's headers, user metadata and tags, and `made_ms` is its creation time.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from tenfold.client.core.arguments import as_text
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.proto.gen.blob_pb2 import BlobAbout, BlobNotice, BlobObject, BlobPair, BlobResult, BlobRule

DEFAULT_CONTENT_TYPE = "binary/octet-stream"
Texts = Mapping[str, str] | None
"""The user metadata or the tags of an object."""
NULL_VERSION = "null"
"""S3's id for the version of an object that was written without versioning."""


@dataclass(frozen=True, slots=True)
class Bucket:
    """A bucket's name, and its creation time `made`."""

    name: str
    made: datetime


@dataclass(frozen=True, slots=True)
class Object:
    """The metadata of an object.

    `size` is in bytes, and is None for a common prefix or a delete marker. `version` is empty in an unversioned bucket,
    except in a listing of versions, where it is "null".
    `content_type`, `meta` and `tags` are filled in only when a single object is read, as by `stat`. In a listing of
    versions, `latest` marks the newest version and `deleted` marks a delete marker.
    """

    key: str
    size: int | None
    etag: str = ""
    modified: datetime | None = None
    version: str = ""
    content_type: str = ""
    meta: Texts = None
    tags: Texts = None
    latest: bool = True
    deleted: bool = False


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings of a bucket.

    `versions`, `encrypted` and `coding` are as in `Blob.create`. `rules` are the lifecycle rules and `notices` are the
    event notification rules. `tenfold schema blob` shows their fields.
    """

    versions: bool
    encrypted: bool
    coding: str
    rules: Sequence[BlobRule]
    notices: Sequence[BlobNotice]


def s3_error_name(error: TenfoldError) -> str:
    """Return S3's name for an error, such as NoSuchKey, or "" if S3 does not define it."""
    return error.message.partition(":")[0] if error.code is Code.CONDITION_FAILED else ""


def validate_key(key: str) -> str:
    """Return `key`. Raises InvalidArgument if it is empty or not a string."""
    if not as_text(key, "key"):
        raise invalid("key", "must not be empty; name the object as BUCKET/KEY")
    return key


def to_pairs(items: Mapping[str, str] | Iterable[tuple[str, str]]) -> list[BlobPair]:
    """Return names and values as protobuf messages. The last value of a repeated name wins."""
    return [BlobPair(name=name, value=value) for name, value in dict(items).items()]


def from_pairs(pairs: Iterable[BlobPair]) -> dict[str, str]:
    """Return protobuf pairs as a dict."""
    return {pair.name: pair.value for pair in pairs}


def build_description(content_type: str, meta: Texts) -> BlobAbout:
    """Return the description (headers and user metadata) that is stored with a new object."""
    return BlobAbout(
        headers=to_pairs({"content-type": content_type} if content_type else {}), meta=to_pairs(meta or {})
    )


def object_from_result(key: str, size: int, result: BlobResult) -> Object:
    """Return the metadata of an object that has just been written."""
    return Object(key, size, result.etag, version=result.version)


def object_from_record(record: BlobObject, *, versions: bool = False) -> Object:
    """Return the metadata of a stored object. `versions` says that it comes from a listing of versions.

    Only such a listing shows the version "null" and marks older versions. Otherwise "null" becomes "", and `latest` is
    always true.
    """
    if record.prefix:  # a common prefix in a listing with a delimiter
        return Object(record.key, None)
    headers = from_pairs(record.about.headers)
    has_description = record.HasField("about")
    is_unversioned = record.version == NULL_VERSION and not versions
    return Object(
        key=record.key,
        size=None if record.marker else record.size,  # `marker` means a delete marker
        etag=record.etag,
        modified=to_datetime(record.made_ms),
        version="" if is_unversioned else record.version,
        content_type=headers.get("content-type", DEFAULT_CONTENT_TYPE) if has_description else "",
        meta=from_pairs(record.about.meta) if has_description else None,
        tags=from_pairs(record.about.tags) if has_description else None,
        latest=record.latest or not versions,
        deleted=record.marker,
    )


def to_datetime(ms: int) -> datetime:
    """Return the UTC time for milliseconds since 1970."""
    return datetime.fromtimestamp(ms / 1000, UTC)
