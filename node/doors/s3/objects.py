"""What S3's clients do with an object: put, copy, read and delete it."""

from __future__ import annotations

import re
from email.utils import formatdate
from typing import Any
from urllib.parse import parse_qsl, quote, unquote_to_bytes

from tenfold.client.blob.bodies import chained, one
from tenfold.client.blob.state import PLAIN, Object, mapped, pairs
from tenfold.node.doors.aws.documents import Tree, when
from tenfold.node.doors.aws.operations import token
from tenfold.node.doors.conditions import span, unmet
from tenfold.node.doors.http import Response
from tenfold.node.doors.s3.answers import SUM, Refused, sums, xml
from tenfold.node.doors.s3.buckets import tags_of
from tenfold.node.doors.s3.call import SEALED, Call, Payload
from tenfold.node.layers.blob.rules import end_of
from tenfold.proto.gen.blob_pb2 import BlobAbout, BlobObject, BlobOp, BlobResult, BlobTarget

META = "x-amz-meta-"
META_BYTES_MAX = 2048
YEAR_10000_MS = 253_402_300_800_000
KEPT = ("content-type", "cache-control", "content-disposition", "content-encoding", "content-language", "expires")
RANGE = re.compile(r"bytes=(\d*)-(\d*)")
"""One; S3 answers several as if none was asked for."""


async def put(call: Call, form: Payload | None = None) -> Response:
    """Of the request's body, or of the file of a `form`."""
    conditions, about, payload = conditions_of(call), about_of(call), form or call.payload()
    body = await call.blob.store(call.bucket, payload.blocks(), encrypted=SEALED in call.headers)
    about.checksums.extend(pairs(payload.checksums))
    done = await call.blob.commit(call.bucket, call.key, body, payload.etag, about=about, **conditions)
    new = BlobObject(key=call.key, size=payload.size, about=about, made_ms=call.blob.now_ms())
    told = written(done) | {SUM + name: value for name, value in payload.checksums.items()}
    return Response(headers=told | await expires(call, new) | ({SEALED: "AES256"} if body and body.key else {}))


def conditions_of(call: Call) -> dict[str, Any]:
    """Whoever tries again after no answer would meet their own first write, so under a condition it is done once."""
    absent, etag = call.headers.get("if-none-match", ""), call.headers.get("if-match", "").strip('"')
    if absent not in ("", "*"):
        raise Refused("NotImplemented", "If-None-Match: only * is supported where something is written.")
    named = call.headers.get("amz-sdk-invocation-id", "") if absent or etag else ""
    once = token(named, call.bucket.encode(), call.key.encode())
    return {"if_absent": absent == "*", "if_etag": etag, "token": once}


def about_of(call: Call) -> BlobAbout:
    """What is kept beside the bytes."""
    headers = call.headers
    kept = {name: headers[name] for name in KEPT if name in headers}
    encodings = [each.strip() for each in kept.pop("content-encoding", "").split(",")]
    if encoding := ",".join(each for each in encodings if each not in ("", "aws-chunked")):
        kept["content-encoding"] = encoding
    meta = {name.removeprefix(META): value for name, value in headers.items() if name.startswith(META)}
    if sum(len(name) + len(value.encode()) for name, value in meta.items()) > META_BYTES_MAX:
        raise Refused("MetadataTooLarge")
    tags = tags_of(parse_qsl(headers.get("x-amz-tagging", ""), keep_blank_values=True))
    return BlobAbout(headers=pairs(kept), meta=pairs(meta), tags=tags)


def written(done: BlobResult | Object) -> dict[str, str]:
    return {"ETag": f'"{done.etag}"'} | ({"x-amz-version-id": done.version} if done.version else {})


async def read_source(call: Call) -> tuple[dict[str, str], BlobObject]:
    """What is to be copied, and as it was found."""
    path, _, query = call.headers["x-amz-copy-source"].partition("?")
    bucket, _, key = unquote_to_bytes(path).decode().removeprefix("/").partition("/")
    source = {"bucket": bucket, "key": key, "version": query.removeprefix("versionId=")}
    found = await call.blob.find(**source)
    if unmet(lambda name: call.headers.get(f"x-amz-copy-source-{name}"), found.etag, found.made_ms // 1000):
        raise Refused("PreconditionFailed")
    return source, found


async def copy(call: Call) -> Response:
    conditions, own = conditions_of(call), about_of(call)
    source, found = await read_source(call)
    replaced = [each for each in ("metadata", "tagging") if call.headers.get(f"x-amz-{each}-directive") == "REPLACE"]
    described, tagged = (own if each in replaced else found.about for each in ("metadata", "tagging"))
    if replaced:
        about = {"headers": described.headers, "meta": described.meta, "tags": tagged.tags}
        conditions["about"] = about | {"checksums": found.about.checksums}
    if replaced or any(name.startswith("x-amz-copy-source-if") for name in call.headers):
        source["etag"] = found.etag  # else whatever it is by now
    done = await call.blob.copied(source, found, call.bucket, call.key, encrypted=SEALED in call.headers, **conditions)
    told = [("ETag", f'"{done.etag}"'), ("LastModified", when(call.blob.now_ms()))]
    return xml("CopyObjectResult", told, written(done))


async def delete(call: Call) -> Response:
    target = BlobTarget(key=call.key, version=call.arguments.get("versionId", ""))
    target.etag = call.headers.get("if-match", "").strip('"')
    if target.etag == "*":  # it must be there
        target.etag = (await call.found(brief=True)).etag
    (done,) = (await call.run(BlobOp.DELETE, targets=[target], token=conditions_of(call)["token"])).targets
    told = {"x-amz-version-id": done.version} if done.version else {}
    return Response(204, told | ({"x-amz-delete-marker": "true"} if done.marker else {}))


# -- reading -----------------------------------------------------------------------------------------------------------


async def get(call: Call) -> Response:
    """And HEAD."""
    head, part = call.request.method == "HEAD", call.arguments.get("partNumber", "")
    found = await call.found(brief=head and not part)
    told = _told(call, found) | await expires(call, found)
    if (status := unmet(call.headers.get, found.etag, found.made_ms // 1000)) == 304:
        return Response(status, told)
    if status:
        raise Refused("PreconditionFailed")
    start, end, status = 0, found.size, 200
    if part:
        sizes = [body.size for body in found.bodies] or [0]
        number = call.number("partNumber", 1, 10_000, 1)
        if number > len(sizes):
            raise Refused("InvalidPartNumber")
        start, status = sum(sizes[: number - 1]), 206
        end = start + sizes[number - 1]
        told |= {"x-amz-mp-parts-count": str(len(sizes))} if "-" in found.etag else {}
    elif (wanted := RANGE.fullmatch(call.headers.get("range", ""))) and any(wanted.groups()):
        (start, end), status = span(wanted[1], wanted[2], end) or (end, end), 206
        if start >= end:
            raise Refused("InvalidRange", **{"Content-Range": f"bytes */{found.size}"})
    elif call.headers.get("x-amz-checksum-mode", "").upper() == "ENABLED":
        told |= {SUM + each.name: each.value for each in found.about.checksums}
    if status == 206 and end:
        told["Content-Range"] = f"bytes {start}-{end - 1}/{found.size}"
    if head or start == end:
        return Response(status, told, b"", end - start)
    blocks = call.blob.bytes_of(found, start, end)
    first_block = await anext(blocks)  # what cannot be read is told as an error, not as a short answer
    return Response(status, told, chained(one(first_block), blocks), end - start)


async def expires(call: Call, found: BlobObject) -> dict[str, str]:
    """When a rule ends it."""
    end = end_of((await call.blob.known(call.bucket)).rules, found)
    if end is None or end[0] >= YEAR_10000_MS or "versionId" in call.arguments:
        return {}
    day = formatdate(end[0] // 1000, usegmt=True)
    return {"x-amz-expiration": f'expiry-date="{day}", rule-id="{quote(end[1])}"'}


def _told(call: Call, found: BlobObject) -> dict[str, str]:
    """The headers of an object; some may be asked for by the URL."""
    told = {"ETag": f'"{found.etag}"', "Last-Modified": formatdate(found.made_ms // 1000, usegmt=True)}
    told |= {"Accept-Ranges": "bytes", "Content-Type": PLAIN}
    told |= {name.title(): value for name, value in mapped(found.about.headers).items() if name in KEPT}
    told |= {META + each.name: each.value for each in found.about.meta}
    asked = {name.removeprefix("response-"): value for name, value in call.arguments.items()}
    if wrong := [name for name in KEPT if any(each < " " for each in asked.get(name, ""))]:
        raise Refused("InvalidArgument", f"response-{wrong[0]} has a control character")
    told |= {name.title(): asked[name] for name in KEPT if f"response-{name}" in call.arguments}
    told |= {"x-amz-version-id": found.version} if found.version != "null" else {}
    told |= {"x-amz-tagging-count": str(len(found.about.tags))} if found.about.tags else {}
    return told | ({SEALED: "AES256"} if found.bodies and found.bodies[0].key else {})


async def attributes(call: Call) -> Response:
    found = await call.found()
    after = int(call.headers.get("x-amz-part-number-marker") or 0)
    limit = min(int(call.headers.get("x-amz-max-parts") or 1000), 1000)
    rows = [("Part", [("PartNumber", at), ("Size", body.size)]) for at, body in enumerate(found.bodies, 1)]
    page: Tree = [("PartsCount", len(rows)), ("PartNumberMarker", after), ("MaxParts", limit)]
    page += [("NextPartNumberMarker", after + limit), ("IsTruncated", True)] if len(rows) > after + limit else []
    known: dict[str, Any] = {"ETag": found.etag, "StorageClass": "STANDARD", "ObjectSize": found.size}
    known |= {"Checksum": sums(mapped(found.about.checksums))}
    known |= {"ObjectParts": page + rows[after : after + limit]} if "-" in found.etag else {}
    wanted = [each.strip() for each in call.headers.get("x-amz-object-attributes", "").split(",")]
    return xml("GetObjectAttributesResponse", [(name, known[name]) for name in wanted if known.get(name)])
