"""Uploads in parts: begun, filled in any order, completed as one object or aborted."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Sequence
from typing import Any

from tenfold.client.blob.state import mapped, pairs
from tenfold.node.doors.aws.documents import Tree, when
from tenfold.node.doors.http import Response
from tenfold.node.doors.s3.answers import SUM, Refused, sums, xml
from tenfold.node.doors.s3.buckets import PAGE
from tenfold.node.doors.s3.call import CHECKSUMS, SEALED, Call, Payload, checksum_of
from tenfold.node.doors.s3.objects import about_of, conditions_of, read_source, written
from tenfold.proto.gen.blob_pb2 import BlobAbout, BlobAnswer, BlobOp, BlobPart, BlobQuery

PARTS_MAX = 10_000
ALGORITHM, TYPE = f"{SUM}algorithm", f"{SUM}type"
RANGE = re.compile(r"bytes=(\d+)-(\d+)")


async def begin(call: Call) -> Response:
    """How its parts are to be treated is kept beside it."""
    about, algorithm = about_of(call), call.headers.get(ALGORITHM, "").lower()
    kind = call.headers.get(TYPE, "FULL_OBJECT" if algorithm == "crc64nvme" else "COMPOSITE").upper()
    if algorithm not in ("", *CHECKSUMS) or (kind == "FULL_OBJECT") > algorithm.startswith("crc"):
        raise Refused("InvalidRequest", f"{algorithm or 'no algorithm'}: there is no {kind} checksum of it.")
    sealed = {SEALED: "AES256"} if SEALED in call.headers else {}
    about.headers.extend(pairs({ALGORITHM: algorithm, TYPE: kind} | sealed))
    await call.payload().document()
    done = await call.run(BlobOp.BEGIN, key=call.key, about=about)
    told = [("Bucket", call.bucket), ("Key", call.key), ("UploadId", done.upload)]
    summed = {ALGORITHM: algorithm.upper(), TYPE: kind} if algorithm else {}
    return xml("InitiateMultipartUploadResult", told, sealed | summed)


async def _upload(call: Call, after: int = 0, count: int = 0) -> tuple[BlobAnswer, dict[str, str]]:
    """Some of its parts, and how they are to be treated."""
    asked: dict[str, Any] = {"key": call.key, "upload": call.arguments["uploadId"]}
    page = await call.ask(BlobQuery.PARTS, **asked, number=after, count=count)
    return page, mapped(page.uploads[0].about.headers)


async def put_part(call: Call) -> Response:
    """Of the request's own bytes, or of an object's."""
    number = call.number("partNumber", 0, PARTS_MAX, 1, strict=True)
    _, treated = await _upload(call)
    copied = "x-amz-copy-source" in call.headers
    payload = await _copied(call, treated[ALGORITHM]) if copied else call.payload(treated[ALGORITHM])
    body = await call.blob.store(call.bucket, payload.blocks(), encrypted=SEALED in treated)
    part, upload = {"number": number, "checksums": pairs(payload.checksums)}, call.arguments["uploadId"]
    told = written(await call.blob.commit(call.bucket, call.key, body, payload.etag, part, upload=upload))
    if copied:
        row = [*told.items(), ("LastModified", when(call.blob.now_ms())), *sums(payload.checksums)]
        return xml("CopyPartResult", row)
    return Response(headers=told | {SUM + name: value for name, value in payload.checksums.items()})


async def _copied(call: Call, checksum: str) -> Payload:
    _, found = await read_source(call)
    start, end = 0, found.size
    if wanted := call.headers.get("x-amz-copy-source-range"):
        named = RANGE.fullmatch(wanted)
        if named is None or not int(named[1]) <= int(named[2]) < found.size:
            raise Refused("InvalidRange", f"x-amz-copy-source-range: the source has {found.size} bytes.")
        start, end = int(named[1]), int(named[2]) + 1
    return Payload({}, call.blob.bytes_of(found, start, end), wanted=checksum)


async def complete(call: Call) -> Response:
    """Again answers the same."""
    parts = []
    for each in (await call.document("CompleteMultipartUpload")).findall("Part"):
        number = each.findtext("PartNumber") or ""
        if not (number.isascii() and number.isdigit()):
            raise Refused("MalformedXML", "Each part has a PartNumber.")
        parts.append(BlobPart(number=int(number), etag=(each.findtext("ETag") or "").strip('"')))
    page, treated = await _upload(call, 0, PARTS_MAX)
    held = {part.number: part for part in page.parts}
    chosen = [held[part.number] for part in parts if part.number in held]
    complete = len(chosen) == len(parts)  # else it is completed, or will be refused
    checksums = _whole(chosen, treated[TYPE]) if complete else {}
    for name, value in checksums.items():
        if call.headers.get(SUM + name, value).partition("-")[0] != value.partition("-")[0]:
            raise Refused("BadDigest")
    given = {"key": call.key, "upload": call.arguments["uploadId"], "parts": parts} | conditions_of(call)
    done = await call.run(BlobOp.COMPLETE, **given, about=BlobAbout(checksums=pairs(checksums)))
    told: Tree = [("Location", f"/{call.bucket}/{call.key}"), ("Bucket", call.bucket), ("Key", call.key)]
    told += [("ETag", f'"{done.etag}"'), *sums(checksums)]
    return xml("CompleteMultipartUploadResult", told, written(done))


def _whole(parts: Sequence[BlobPart], kind: str) -> dict[str, str]:
    """The checksums of the object, of those that all parts have."""
    known, sizes = [mapped(part.checksums) for part in parts], [part.size for part in parts]
    names = [name for name in CHECKSUMS if known and all(name in each for each in known)]
    found = {name: checksum_of([b64decode(each[name]) for each in known], sizes, name, kind) for name in names}
    return found | ({"type": kind} if found else {})


async def abort(call: Call) -> Response:
    await call.run(BlobOp.ABORT, key=call.key, upload=call.arguments["uploadId"])
    return Response(204)


async def parts(call: Call) -> Response:
    after, limit = call.number("part-number-marker", 0, PARTS_MAX), call.number("max-parts", PAGE, PAGE, 1)
    page, _ = await _upload(call, after, limit)
    told: Tree = [("Bucket", call.bucket), ("Key", call.key), ("UploadId", call.arguments["uploadId"])]
    told += [("MaxParts", limit), ("IsTruncated", page.more)]
    told += [("NextPartNumberMarker", page.parts[-1].number)] if page.more else []
    for part in page.parts:
        row: Tree = [("PartNumber", part.number), ("LastModified", when(part.made_ms)), ("ETag", f'"{part.etag}"')]
        told.append(("Part", [*row, ("Size", part.size), *sums(mapped(part.checksums))]))
    return xml("ListPartsResult", told)


async def uploads(call: Call) -> Response:
    given, limit = call.arguments, call.number("max-uploads", PAGE, PAGE, 1)
    asked = {"prefix": given.get("prefix", ""), "delimiter": given.get("delimiter", "")}
    asked |= {"after": given.get("key-marker", ""), "upload": given.get("upload-id-marker", "")}
    page = await call.ask(BlobQuery.UPLOADS, **asked, count=limit)
    told: Tree = [("Bucket", call.bucket), ("MaxUploads", limit), ("IsTruncated", page.more)]
    if page.more:
        last = page.uploads[-1]
        told += [("NextKeyMarker", call.shown(last.key)), ("NextUploadIdMarker", last.id)]
    for each in page.uploads:
        row = [("Key", call.shown(each.key)), ("UploadId", each.id), ("Initiated", when(each.made_ms))]
        told.append(("Upload", row) if each.id else ("CommonPrefixes", [("Prefix", call.shown(each.key))]))
    return xml("ListMultipartUploadsResult", told)
