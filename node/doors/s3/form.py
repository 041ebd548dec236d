"""Uploads by a form in a page. Its policy, which is signed, says what may be sent, and until when."""

from __future__ import annotations

import json
import time
from base64 import b64decode
from collections.abc import AsyncIterator, Mapping
from datetime import datetime
from urllib.parse import quote, urlencode

from tenfold.client.blob.state import mapped
from tenfold.node.doors.aws.documents import parsed
from tenfold.node.doors.aws.signature import check_form
from tenfold.node.doors.http import Response
from tenfold.node.doors.s3.answers import Refused, xml
from tenfold.node.doors.s3.buckets import tags_in
from tenfold.node.doors.s3.call import Call, Payload
from tenfold.node.doors.s3.objects import put as put_object

KIND = "multipart/form-data"
FIELDS_BYTES_MAX = 20 * 1024
FREE = ("policy", "awsaccesskeyid", "signature", "x-amz-signature")
"""Fields that no policy speaks of."""


async def put(call: Call) -> Response:
    texts, size, parts = dict[str, bytes](), 0, call.request.form()
    async for part in parts:
        if part.name == "file":
            break
        name = (part.name or "").lower()
        texts[name] = b""
        while block := await part.read_chunk():
            texts[name] += block
            size += len(block)
            if size > FIELDS_BYTES_MAX:
                told = f"Before its file are over {FIELDS_BYTES_MAX} bytes."
                raise Refused("MaxPostPreDataLengthExceededError", told)
    else:
        raise Refused("InvalidArgument", "The last field of a form must be its file.")
    fields = {name: text.decode() for name, text in texts.items()}
    if not fields.get("key"):
        raise Refused("InvalidArgument", "A form must have a key.")
    least, most = _allowed(fields | {"bucket": call.bucket}, call.secrets) if call.secret else (0, 1 << 62)
    call.key = fields["key"].replace("${filename}", part.filename or "")

    async def file() -> AsyncIterator[bytes]:
        size = 0
        while block := await part.read_chunk(256 * 1024):
            size += len(block)
            if size > most:
                raise Refused("EntityTooLarge", f"The policy allows {most} bytes.")
            yield block
        if size < least:
            raise Refused("EntityTooSmall", f"The policy wants {least} bytes.")
        if await anext(parts, None) is not None:
            raise Refused("InvalidArgument", "The last field of a form must be its file.")

    call.headers = fields | {"x-amz-acl": fields.get("acl", ""), "x-amz-content-sha256": ""}
    call.check()
    if "tagging" in fields:
        call.headers["x-amz-tagging"] = urlencode(mapped(tags_in(parsed(fields["tagging"].encode()))))
    done = (await put_object(call, Payload(call.headers, file()))).headers
    if back := fields.get("success_action_redirect") or fields.get("redirect"):
        place = urlencode({"bucket": call.bucket, "key": call.key, "etag": done["ETag"]})
        return Response(303, done | {"Location": f"{back}{'&' if '?' in back else '?'}{place}"})
    status = fields.get("success_action_status", "")
    if status != "201":
        return Response(200 if status == "200" else 204, done)
    place = f"/{call.bucket}/{quote(call.key)}"
    row = [("Location", place), ("Bucket", call.bucket), ("Key", call.key), ("ETag", done["ETag"])]
    return xml("PostResponse", row, done, status=201)


def _allowed(given: Mapping[str, str], secrets: Mapping[str, str]) -> tuple[int, int]:
    """How many bytes, where all the rest is as the policy wants it."""
    if wrong := check_form(given, secrets):
        raise Refused(wrong)
    policy = json.loads(b64decode(given["policy"]))
    if datetime.fromisoformat(policy["expiration"]).timestamp() < time.time():
        raise Refused("AccessDenied", "Invalid according to Policy: Policy expired.")
    sizes, named = (0, 1 << 62), {*FREE}
    for each in policy["conditions"]:
        for kind, name, value in [each] if isinstance(each, list) else [("eq", *one) for one in each.items()]:
            if kind == "content-length-range":
                sizes = int(name), int(value)
                continue
            field = name.removeprefix("$").lower()
            found = given.get(field, "")
            if not (found.startswith(value) if kind == "starts-with" else kind == "eq" and found == value):
                raise Refused("AccessDenied", f"Invalid according to Policy: Policy Condition failed: {each}")
            named.add(field)
    if extra := [name for name in given if name not in named and not name.startswith("x-ignore-")]:
        raise Refused("AccessDenied", f"Invalid according to Policy: Extra input fields: {extra[0]}")
    return sizes
