"""What S3's clients do with buckets: make, list and drop them, set what becomes of their objects, and delete many of these at once."""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any
from xml.etree.ElementTree import Element

from tenfold.client.blob import BUCKET, named
from tenfold.client.blob.state import pairs
from tenfold.cluster.errors import TenfoldError
from tenfold.node.doors.aws.documents import Tree, when
from tenfold.node.doors.http import Response
from tenfold.node.doors.s3.answers import NONE, OWNER, SAME, Refused, refused, xml
from tenfold.node.doors.s3.call import Call
from tenfold.proto.gen.blob_pb2 import BlobNotice, BlobObject, BlobOp, BlobPair, BlobQuery, BlobRule, BlobTarget

PAGE = 1000
DELETED_AT_ONCE = 250  # others wait meanwhile
DAY_MS = 86_400_000
QUEUE, TOPIC = "arn:aws:sqs:us-east-1:000000000000:", "arn:aws:sns:us-east-1:000000000000:"
EVENTS = re.compile(
    r"s3:(ObjectCreated:(\*|Put|Copy|CompleteMultipartUpload)|(ObjectRemoved|LifecycleExpiration):(\*|Delete|DeleteMarkerCreated))"
)


async def all_buckets(call: Call) -> Response:
    buckets = await call.blob.buckets()
    made = [("Bucket", [("Name", each.name), ("CreationDate", when(each.made))]) for each in buckets]
    return xml("ListAllMyBucketsResult", [("Owner", OWNER), ("Buckets", made)])


async def make(call: Call) -> Response:
    if not BUCKET.fullmatch(call.bucket):
        raise Refused("InvalidBucketName")
    if call.headers.get("x-amz-bucket-object-lock-enabled", "").lower() == "true":
        raise Refused("NotImplemented", "Objects cannot be locked.")
    await call.payload().document()
    await call.run(BlobOp.MAKE)
    return Response(headers={"Location": f"/{call.bucket}"})


async def drop(call: Call) -> Response:
    await call.run(BlobOp.EMPTY)
    return Response(204)


async def head(call: Call) -> Response:
    await call.ask(BlobQuery.SETTINGS)
    return Response(headers={"x-amz-bucket-region": "us-east-1"})


# -- their objects -----------------------------------------------------------------------------------------------------


async def objects(call: Call) -> Response:
    """ListObjects, ListObjectsV2 and ListObjectVersions. A page's cursor is a key, so no node has to remember it."""
    given, shown = call.arguments, call.shown
    versions, second = "versions" in given, given.get("list-type") == "2"
    after = given.get("start-after" if second else "key-marker" if versions else "marker", "")
    if token := given.get("continuation-token"):
        after = urlsafe_b64decode(token).decode()
    age = -call.number("version-id-marker", 0, 1 << 62) if versions else 0
    limit, prefix, delimiter = call.number("max-keys", PAGE, PAGE), given.get("prefix", ""), given.get("delimiter", "")
    asked: dict[str, Any] = {"prefix": prefix, "delimiter": delimiter, "after": after, "after_age": age}
    page = await call.ask(BlobQuery.LIST, **asked, count=limit, versions=versions)
    told: Tree = [("Name", call.bucket), ("Prefix", shown(prefix)), ("MaxKeys", limit), ("IsTruncated", page.more)]
    told += [("KeyCount", len(page.objects) if second else None), ("Delimiter", shown(delimiter) or None)]
    told.append(("EncodingType", given.get("encoding-type")))
    if page.more:
        last = page.objects[-1]
        token = urlsafe_b64encode(last.key.encode()).decode()
        next_page = "NextKeyMarker" if versions else "NextMarker"
        told.append(("NextContinuationToken", token) if second else (next_page, shown(last.key)))
        told.append(("NextVersionIdMarker", -last.age if versions and not last.prefix else None))
    for each in page.objects:
        told.append(("CommonPrefixes", [("Prefix", shown(each.key))]) if each.prefix else _row(call, each, versions))
    return xml("ListVersionsResult" if versions else "ListBucketResult", told)


def _row(call: Call, each: BlobObject, versions: bool) -> tuple[str, Tree]:
    row: Tree = [("Key", call.shown(each.key)), ("LastModified", when(each.made_ms))]
    row += [("VersionId", each.version), ("IsLatest", each.latest)] if versions else []
    row += [("Owner", OWNER)] if versions or call.arguments.get("fetch-owner") == "true" else []
    if not each.marker:
        row += [("ETag", f'"{each.etag}"'), ("Size", each.size), ("StorageClass", "STANDARD")]
    return ("DeleteMarker" if each.marker else "Version") if versions else "Contents", row


async def delete_many(call: Call) -> Response:
    """What has a condition is deleted by itself, so that one that does not hold stops nothing else."""
    root = await call.document("Delete")
    found, quiet = root.findall("Object"), root.findtext("Quiet") == "true"
    if not 1 <= len(found) <= PAGE or not all(each.findtext("Key") for each in found):
        raise Refused("MalformedXML", f"{len(found)} objects to delete, must be 1 to {PAGE}, each with a Key.")
    if any(child.tag not in ("Key", "VersionId", "ETag") for each in found for child in each):
        raise Refused("NotImplemented", "Of conditions on what is deleted only ETag is supported.")
    texts = [[each.findtext(name) or "" for name in ("Key", "VersionId", "ETag")] for each in found]
    wanted = [BlobTarget(key=key, version=version, etag=etag.strip('"')) for key, version, etag in texts]
    plain, rows = [each for each in wanted if not each.etag], Tree()
    steps = [plain[start : start + DELETED_AT_ONCE] for start in range(0, len(plain), DELETED_AT_ONCE)]
    for targets in [*steps, *([each] for each in wanted if each.etag)]:
        try:
            for target, done in zip(targets, (await call.run(BlobOp.DELETE, targets=targets)).targets, strict=True):
                row: Tree = [("Key", target.key), ("VersionId", target.version or None)]
                row += [("DeleteMarker", True), ("DeleteMarkerVersionId", done.version)] if done.marker else []
                rows += [] if quiet else [("Deleted", row)]
        except TenfoldError as error:
            if not targets[0].etag or not named(error):
                raise
            told = refused(error, call.request)
            rows.append(("Error", [("Key", targets[0].key), ("Code", told.code), ("Message", told.message)]))
    return xml("DeleteResult", rows)


# -- what is set of them -----------------------------------------------------------------------------------------------


async def none(call: Call) -> Response:
    """What no bucket or object has, or all have alike. It can be taken away all the same."""
    await (call.found(brief=True) if call.key else call.ask(BlobQuery.SETTINGS))
    if call.request.method == "DELETE":
        return Response(204)
    if call.mark in NONE:
        raise Refused(NONE[call.mark])
    return xml(*SAME[call.mark])


async def setting(call: Call) -> Response:
    """One of a bucket: asked for, set or taken away."""
    root, field, read, tell = SETTINGS[call.mark]
    if call.request.method == "GET":
        known = getattr((await call.ask(BlobQuery.SETTINGS)).settings, field)
        if not known and call.mark in NONE:
            raise Refused(NONE[call.mark])
        return xml(root, tell(known))
    new = {} if call.request.method == "DELETE" else {field: read(await call.document(root))}
    for notice in new.get("notices", []):
        await _check(call, notice)
    await call.run(BlobOp.SET, settings=new, fields=[field])
    return Response(200 if new else 204)


def _versioning(root: Element) -> str:
    status = root.findtext("Status") or ""
    if status not in ("Enabled", "Suspended") or root.findtext("MfaDelete") == "Enabled":
        raise Refused("MalformedXML", "Status must be Enabled or Suspended, without MfaDelete.")
    return status


def _encryption(root: Element) -> bool:
    if [each.text for each in root.iter("SSEAlgorithm")] != ["AES256"]:
        raise Refused("NotImplemented", "The algorithm must be AES256; keys are the cluster's own.")
    return True


def tags_of(given: Iterable[tuple[str, str]], most: int = 10) -> list[BlobPair]:
    found = [*given]
    if len(found) > most or len(dict(found)) < len(found):
        raise Refused("InvalidTag", f"There are at most {most} tags, each with a key of its own.")
    if wrong := [name for name, value in found if not 1 <= len(name) <= 128 or len(value) > 256]:
        raise Refused("InvalidTag", f"{wrong[0][:128]!r}: a key has 1 to 128 characters, a value at most 256.")
    return pairs(found)


def tags_in(root: Element, most: int = 10) -> list[BlobPair]:
    return tags_of(((each.findtext("Key") or "", each.findtext("Value") or "") for each in root.iter("Tag")), most)


def _tags_told(tags: Iterable[BlobPair]) -> Tree:
    return [("Tag", [("Key", each.name), ("Value", each.value)]) for each in tags]


async def tagging(call: Call) -> Response:
    """Of an object."""
    if call.request.method == "GET":
        return xml("Tagging", [("TagSet", _tags_told((await call.found(brief=True)).about.tags))])
    gone, version = call.request.method == "DELETE", call.arguments.get("versionId", "")
    tags = [] if gone else tags_in(await call.document("Tagging"))
    await call.run(BlobOp.DESCRIBE, key=call.key, version=version, about={"tags": tags}, fields=["tags"])
    return Response(204 if gone else 200)


async def _check(call: Call, notice: BlobNotice) -> None:
    """Queues and topics must be there, in the same cluster."""
    if notice.topic:
        notice.partitions = (await call.client.stream.there(notice.topic)).partition
        return
    (state,) = await call.client.queue.states(notice.queue, counted=False)
    if not state.made or state.settings.fifo:
        raise Refused("InvalidArgument", f"{notice.queue!r} is no standard queue of this cluster.")


def _notice(each: Element) -> BlobNotice:
    kind = each.tag.removesuffix("Configuration")
    if kind not in ("Queue", "Topic"):
        raise Refused("NotImplemented", f"{each.tag}: only queues and topics are notified.")
    name = (each.findtext(kind) or "").rpartition(":")[2]
    events = [event.text or "" for event in each.findall("Event")]
    if unknown := [event for event in events if not EVENTS.fullmatch(event)]:
        raise Refused("NotImplemented", f"{unknown[0]!r} is no event that happens here.")
    filters = {(one.findtext("Name") or "").lower(): one.findtext("Value") or "" for one in each.iter("FilterRule")}
    if not name or not events or not filters.keys() <= {"prefix", "suffix"}:
        raise Refused("MalformedXML", "A queue or topic, its events, and a prefix or suffix are wanted.")
    place: dict[str, Any] = {kind.lower(): name} | filters
    return BlobNotice(id=each.findtext("Id") or "", events=events, **place)


def _notice_told(notice: BlobNotice) -> tuple[str, Tree]:
    given = {"prefix": notice.prefix, "suffix": notice.suffix}
    filters = [("FilterRule", [("Name", name), ("Value", value)]) for name, value in given.items() if value]
    place = ("Topic", TOPIC + notice.topic) if notice.topic else ("Queue", QUEUE + notice.queue)
    events = [("Event", event) for event in notice.events]
    row = [("Id", notice.id), place, *events, ("Filter", [("S3Key", filters)] if filters else None)]
    return f"{place[0]}Configuration", row


def _number(text: str, least: int = 1) -> int:
    if not (text.isascii() and text.isdigit() and least <= int(text) < 2**31):
        raise Refused("InvalidArgument", f"Lifecycle: {text!r} must be a number from {least} on.")
    return int(text)


def _moment(text: str) -> int:
    found = datetime.fromisoformat(text)
    return int(found.replace(tzinfo=found.tzinfo or UTC).timestamp() * 1000)


DAYS = (lambda text: _number(text) * DAY_MS, lambda ms: -(-ms // DAY_MS))
RULE: Mapping[str, tuple[str, Callable[[str], Any], Callable[[Any], Any]]] = {
    "Filter/Prefix": ("prefix", str, str),
    "Filter/ObjectSizeGreaterThan": ("size_min", lambda text: _number(text, 0) + 1, lambda least: least - 1),
    "Filter/ObjectSizeLessThan": ("size_max", _number, str),
    "Expiration/Days": ("gone_ms", *DAYS),
    "Expiration/Date": ("gone_at_ms", _moment, when),
    "Expiration/ExpiredObjectDeleteMarker": ("markers_gone", "true".__eq__, lambda _: "true"),
    "NoncurrentVersionExpiration/NoncurrentDays": ("older_gone_ms", *DAYS),
    "NoncurrentVersionExpiration/NewerNoncurrentVersions": ("older_kept", _number, str),
    "AbortIncompleteMultipartUpload/DaysAfterInitiation": ("upload_gone_ms", *DAYS),
}
"""Where it stands in a rule: the field of BlobRule, how it is read and how told."""
ACTIONS = ("gone_ms", "gone_at_ms", "markers_gone", "older_gone_ms", "upload_gone_ms")


def _rules(root: Element) -> list[BlobRule]:
    rules = [_rule(each, number) for number, each in enumerate(root.findall("Rule"), 1)]
    if not rules or len({rule.id for rule in rules}) < len(rules):
        raise Refused("InvalidArgument", "There must be rules, each with an ID of its own.")
    return rules


def _leaves(each: Element, path: str = "") -> Iterator[tuple[str, str]]:
    """Each text with its path, in which `And` does not count."""
    for child in each:
        at = path if child.tag == "And" else f"{path}/{child.tag}".lstrip("/")
        if len(child) or child.tag in ("And", "Filter"):
            yield from _leaves(child, at)
        else:
            yield at, child.text or ""


def _rule(each: Element, number: int) -> BlobRule:
    status = each.findtext("Status")
    rule = BlobRule(id=each.findtext("ID") or f"rule-{number}", off=status == "Disabled", tags=tags_in(each))
    for path, text in _leaves(each):
        if path in ("ID", "Status", "Filter/Tag/Key", "Filter/Tag/Value"):
            continue
        if (known := RULE.get("Filter/Prefix" if path == "Prefix" else path)) is None:
            raise Refused("NotImplemented", f"Lifecycle: {path} is not supported.")
        setattr(rule, known[0], known[1](text))
    if status not in ("Enabled", "Disabled") or not any(getattr(rule, name) for name in ACTIONS):
        raise Refused("MalformedXML", "A rule has the Status Enabled or Disabled, and something to do.")
    return rule


def _rule_told(rule: BlobRule) -> tuple[str, Tree]:
    groups: dict[str, Tree] = {"Filter": _tags_told(rule.tags)}
    for path, (field, _, tell) in RULE.items():
        if value := getattr(rule, field):
            group, _, name = path.partition("/")
            groups.setdefault(group, []).append((name, tell(value)))
    if len(groups["Filter"]) > 1:
        groups["Filter"] = [("And", groups["Filter"])]
    return "Rule", [("ID", rule.id), ("Status", "Disabled" if rule.off else "Enabled"), *groups.items()]


AES = [("Rule", [("ApplyServerSideEncryptionByDefault", [("SSEAlgorithm", "AES256")])])]
SETTINGS: Mapping[str, tuple[str, str, Callable[[Element], Any], Callable[[Any], Tree]]] = {
    "versioning": ("VersioningConfiguration", "versioning", _versioning, lambda it: [("Status", it or None)]),
    "encryption": ("ServerSideEncryptionConfiguration", "encrypted", _encryption, lambda _: AES),
    "tagging": ("Tagging", "tags", lambda root: tags_in(root, 50), lambda tags: [("TagSet", _tags_told(tags))]),
    "notification": (
        "NotificationConfiguration",
        "notices",
        lambda root: [*map(_notice, root)],
        lambda them: [*map(_notice_told, them)],
    ),
    "lifecycle": ("LifecycleConfiguration", "rules", _rules, lambda rules: [*map(_rule_told, rules)]),
}
"""What it is called in a URL: its document, the field of BlobSettings, and how that is read and told."""
