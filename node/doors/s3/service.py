"""S3's protocol over buckets and bodies: who asks, what for, and how errors are told.

It keeps no state: whatever node it runs on, and however often it dies, the shard of the bucket decides. An unknown outcome is told as 503
SlowDown, on which every client tries again. Law: what is not known is refused, never taken for the plain operation.
"""

from __future__ import annotations

import re
import time
from collections.abc import Awaitable, Callable, Mapping
from itertools import count, product
from urllib.parse import unquote_to_bytes

from tenfold.client.client import Client
from tenfold.node.doors.aws.signature import check, is_shared
from tenfold.node.doors.doors import Doors
from tenfold.node.doors.http import Request, Response
from tenfold.node.doors.s3 import buckets, form, objects, uploads
from tenfold.node.doors.s3.answers import NONE, SAME, Refused, error, refused
from tenfold.node.doors.s3.call import Call

Work = Callable[[Call], Awaitable[Response]]
TARGETS = ("",)
KEY_BYTES_MAX = 1024
NO_BYTES = "AAAAAA=="
STRONG = ("partNumber", "uploadId", "x-amz-copy-source")
"""What tells an operation from the plain one though it has a value; else that is an argument without one, as in `?acl`."""
PLAIN = re.compile(
    "(?i)prefix|delimiter|.*marker|max-.*|continuation-token|start-after|encoding-type|fetch-owner|versionId|response-.*|x-amz-.*",
)


def _table(*rows: tuple[str, str, Work]) -> Mapping[tuple[str, str], Work]:
    """By method and mark, of rows with some of each."""
    return {pair: work for methods, marks, work in rows for pair in product(methods.split(), marks.split(" "))}


BUCKET = _table(
    ("GET", " ".join(SAME), buckets.none),
    ("GET DELETE", " ".join(NONE), buckets.none),
    ("GET PUT", "versioning notification", buckets.setting),
    ("GET PUT DELETE", "lifecycle encryption tagging", buckets.setting),
    ("PUT", "", buckets.make),
    ("DELETE", "", buckets.drop),
    ("HEAD", "", buckets.head),
    ("GET", " versions", buckets.objects),
    ("GET", "uploads", uploads.uploads),
    ("POST", "delete", buckets.delete_many),
)
OBJECT = _table(
    ("GET", "acl retention legal-hold", buckets.none),
    ("GET PUT DELETE", "tagging", buckets.tagging),
    ("PUT", "", objects.put),
    ("GET HEAD", " partNumber", objects.get),
    ("GET", "attributes", objects.attributes),
    ("DELETE", "", objects.delete),
    ("PUT", "x-amz-copy-source", objects.copy),
    ("POST", "uploads", uploads.begin),
    ("PUT", "partNumber", uploads.put_part),
    ("POST", "uploadId", uploads.complete),
    ("DELETE", "uploadId", uploads.abort),
    ("GET", "uploadId", uploads.parts),
)


def open_service(doors: Doors, client: Client) -> S3:
    return S3(client, doors.settings.secret)


class S3:
    """`secret`: what requests must be signed with, or ""."""

    def __init__(self, client: Client, secret: str) -> None:
        self._client, self._secret, self._numbers = client, secret, count(1)

    async def __call__(self, request: Request) -> Response:
        number = f"{next(self._numbers):016X}"
        try:
            response = await self._answer(request)
        except ConnectionError:
            raise  # there is nobody to be told
        except Exception as wrong:
            response = error(refused(wrong, request), request.path, number)
        if (origin := request.headers.get("origin")) and is_shared(request):
            told = {"Allow-Origin": origin, "Expose-Headers": "*"}
            response.headers |= {f"Access-Control-{name}": value for name, value in told.items()} | {"Vary": "Origin"}
        response.headers |= {"x-amz-request-id": number, "Server": "Tenfold"}
        return response

    async def _answer(self, request: Request) -> Response:
        if request.method == "OPTIONS" and is_shared(request):  # a browser asks what the page may send
            asked = {"Methods": "access-control-request-method", "Headers": "access-control-request-headers"}
            told = {f"Access-Control-Allow-{each}": request.headers.get(name, "") for each, name in asked.items()}
            return Response(headers=told)
        path = request.path
        host = request.headers.get("host", "").partition(":")[0]
        if host.endswith(".localhost"):  # clients put the bucket there, unless the endpoint is a number
            path = f"/{host.removesuffix('.localhost')}{path}"
        try:
            bucket, _, key = unquote_to_bytes(path).decode().removeprefix("/").partition("/")
        except UnicodeDecodeError:
            raise Refused("InvalidURI") from None
        call = Call(request, bucket, key, self._client, self._secret)
        if (request.method, key) == ("POST", "") and request.headers.get("content-type", "").startswith(form.KIND):
            return await form.put(call)
        resource = path if "Signature" in request.arguments else request.path
        if wrong := check(request.method, resource, request.query, request.headers, call.secrets, time.time()):
            raise Refused(wrong)
        # A URL that was signed for others has headers among its arguments; JavaScript's has the checksum of no bytes, as there were none yet.
        for name, value in request.arguments.items():
            if name.lower().startswith("x-amz-") and value != NO_BYTES:
                request.headers.setdefault(name.lower(), value)
        if not bucket:
            if request.method != "GET" or key:
                raise Refused("MethodNotAllowed")
            return await buckets.all_buckets(call)
        if len(key.encode()) > KEY_BYTES_MAX:
            raise Refused("KeyTooLongError")
        call.check()
        given = request.arguments
        marks = [name for name in STRONG if name in given or name in request.headers][:1]
        marks += [name for name in given if not given[name] and not PLAIN.fullmatch(name) and name not in STRONG]
        call.mark = " ".join(marks)
        if (work := (OBJECT if key else BUCKET).get((request.method, call.mark))) is None:
            raise Refused("NotImplemented", f"{request.method} {call.mark or 'of this'} is not supported.")
        return await work(call)
