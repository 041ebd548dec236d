"""Requests of Cloud Storage's JSON API, each as a request line, headers and a body.

Only an error with a 4xx status escapes from the parsers. An admitted call can be traced. Any data survives in a
multipart body.
"""

import asyncio
from types import SimpleNamespace

from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.gcs.protocols.gcs import buckets, listings, mime, resources, resumable, uploads
from tenfold.extensions.gcs.protocols.gcs.call import Call
from tenfold.extensions.gcs.protocols.gcs.endpoint import GcsEndpoint
from tenfold.extensions.gcs.protocols.gcs.errors import GcsError, to_gcs_error
from tenfold.extensions.gcs.protocols.gcs.responses import encode, encode_error
from tenfold.extensions.gcs.protocols.gcs.routes import ROUTES
from tenfold.node.faults.hook import RequestHook
from tenfold.proto.gen.blob_pb2 import BlobAnswer, BlobObject, BlobQuery, BlobSettings

INPUT_BYTES_MAX = 2048
DICTIONARY = [
    *sorted({f"&{name}=".encode() for route in ROUTES.values() for name in route.parameters}),
    *(f'"{name}":'.encode() for name in resources.HEADER_OF_FIELD),
    *rb"null true [] {} 1e999 \ud800 %00 %ff %2F ** [! ( ) --b -1 9223372036854775808".split(),
    b"\r\n",
]
BUCKET = "/storage/v1/b/media"
MULTIPART = "Content-Type: multipart/mixed; boundary=b\n\n"
RESOURCE = '{"name":"a","contentType":"text/csv","metadata":{"k":"v","n":null},"crc32c":"AAAAAA=="}'


class OneObject:
    """Stands in for the blob store."""

    async def cached_settings(self, bucket):
        return BlobSettings()

    async def run_query(self, kind, bucket, **fields):
        BlobQuery(kind=kind, bucket=bucket, **fields)
        return BlobAnswer(objects=[BlobObject(key="a/b.csv")], more=True)


def seeds():
    requests = [
        f"GET {BUCKET}/o?matchGlob=**/[!1].{{csv,txt}}&fields=items(name,metadata/k)&pageToken=MC9h&maxResults=5",
        f"GET /download{BUCKET}/o/a%2Fb?alt=media&generation=1\nRange: bytes=0-5",
        f"POST /upload{BUCKET}/o?uploadType=multipart\n{MULTIPART}--b\r\n\r\n{RESOURCE}\r\n--b\r\n\r\ndata\r\n--b--",
        f"POST /upload{BUCKET}/o?uploadType=resumable&ifGenerationMatch=0\nX-Goog-Hash: md5=AAAA\n\n{RESOURCE}",
        f"PUT /upload{BUCKET}/o?name=a&upload_id=1&upload_size=9\nContent-Range: bytes 0-8/9",
        f"POST {BUCKET}/o/a/copyTo/b/other/o/b?sourceGeneration=1\n\n{RESOURCE}",
        f'POST {BUCKET}/o/a/compose\n\n{{"sourceObjects":[{{"name":"b","generation":1}}],"destination":{RESOURCE}}}',
        'POST /storage/v1/b\n\n{"name":"media","labels":{"a":1},"versioning":{"enabled":true}}',
        f"POST /batch/storage/v1\n{MULTIPART}--b\nContent-ID: <1>\n\nPATCH {BUCKET}/o/a HTTP/1.1\n\n{RESOURCE}\n--b--",
    ]
    return [request.encode() for request in requests]


def check(data):
    asyncio.run(check_request(data))
    if b"--boundary" not in data:
        for newline in (b"\n", b"\r\n"):
            body = newline.join([b"--boundary", b"a: b", b"", data, b"--boundary--"])
            assert mime.split_parts("boundary=boundary", body, 1) == [({"a": "b"}, data)]


async def check_request(data):
    endpoint = GcsEndpoint(OneObject(), ProtocolSettings(), RequestHook("gcs"))
    request_line, _, rest = data.partition(b"\n")
    method, _, target = request_line.decode(errors="surrogateescape").partition(" ")
    path, _, query = target.partition("?")
    http = SimpleNamespace(headers={}, credential=None, scheme="http")
    try:
        call = Call(OneObject(), http, method, path, query, *mime.parse_part(rest))
        await endpoint.admit(call)
        for _, inner in call.batched or [("", call)]:
            if isinstance(inner, GcsError):
                raise inner
            encode(inner, await parse_as_handler(inner))
    except (GcsError, ValueError) as error:
        assert 400 <= encode_error(to_gcs_error(error)).status < 500
        return
    endpoint.describe(call)
    await endpoint.detail(call)


async def parse_as_handler(call):
    """Run the parsers that a call's handler uses, and return a reply."""
    if call.operation == "objects.list":
        return await listings.list_objects(call)
    if call.operation.startswith("buckets."):
        buckets._patched_settings(BlobSettings(), call.document)
        return {}
    if call.operation == "uploads.write":
        chunk = resumable._parse_chunk(call, stored_bytes=5)
        assert 0 <= chunk.start <= 5
    uploads.expected_hashes(call)
    resource = call.document.get("destination") if call.operation == "objects.compose" else call.document
    return resources.object_resource(call, BlobObject(key=call.key, about=resources.describe(resource or {})))
