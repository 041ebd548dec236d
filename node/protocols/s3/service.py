"""Serves S3: authenticates a request, finds its operation, checks its parameters and reports errors.

It keeps no state, since the bucket's shard decides everything. An unknown outcome is reported as 503 SlowDown, which
every client retries.
"""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from urllib.parse import parse_qsl, unquote_to_bytes

from tenfold.client.client import Client
from tenfold.cluster.formats.aws_signatures import verify_request
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.node.faults.hook import RequestHook
from tenfold.node.protocols.aws.cross_origin import allows_any_origin
from tenfold.node.protocols.aws.signing_keys import SigningKeys
from tenfold.node.protocols.endpoints.registry import Endpoints
from tenfold.node.protocols.http.server import Request, Response
from tenfold.node.protocols.s3 import access, form, operations, parameters
from tenfold.node.protocols.s3.call import Call, check_key
from tenfold.node.protocols.s3.errors import S3Error, error_response, to_s3_error
from tenfold.node.protocols.s3.faults import run_under_faults

TARGETS = ("",)
"""The prefixes of the `X-Amz-Target` header that select this service. S3 requests have no such header."""
EMPTY_CRC32 = ("x-amz-checksum-crc32", "AAAAAA==")
"""The JavaScript SDK puts this checksum of an empty body into every presigned PUT, whatever is uploaded later."""


def open_service(endpoints: Endpoints, client: Client) -> S3Service:
    """Return the handler that aws/endpoint.py passes S3 requests to."""
    return S3Service(client, endpoints.settings, endpoints.hook("s3"))


class S3Service:
    """Handles S3 requests."""

    def __init__(self, client: Client, settings: ProtocolSettings, hook: RequestHook) -> None:
        self._hook = hook
        self._client = client
        self._keys = SigningKeys(settings, hook.credentials)
        self._request_ids = count(secrets.randbits(63))

    async def __call__(self, request: Request) -> Response:
        """Return the response to a request, with any exception turned into an S3 error."""
        started_at = time.perf_counter()
        request_id = f"{next(self._request_ids):016X}"
        try:
            response = await self._dispatch(request, request_id)
        except ConnectionError:
            raise  # the client is gone
        except Exception as failure:
            response = error_response(to_s3_error(failure, request), request.path, request_id)
        if (origin := request.headers.get("origin")) and allows_any_origin(request):
            response.headers["Access-Control-Allow-Origin"] = origin
            response.headers |= {"Access-Control-Expose-Headers": "*", "Vary": "Origin"}
        response.headers |= {"x-amz-request-id": request_id, "Server": "Tenfold"}
        failed = response.status in (500, 503) or request.loses_reply
        self._hook.count(request.operation, time.perf_counter() - started_at, failed=failed)
        return response

    async def _dispatch(self, request: Request, request_id: str) -> Response:
        """Authenticate and validate a request, then run its handler."""
        if request.method == "OPTIONS" and allows_any_origin(request):
            return _preflight(request)
        path = _path_style(request)
        try:
            bucket, _, key = unquote_to_bytes(path).decode().removeprefix("/").partition("/")
        except UnicodeDecodeError:
            raise S3Error("InvalidURI") from None
        call = Call(request, request_id, bucket, key, self._client, self._keys)
        if bucket and not key and form.is_upload(request):
            return await self._run("PostObject", form.post_object, call)
        # Signature Version 2 signs the path with the bucket in front, and Version 4 the path as it was sent.
        is_v2 = "Signature" in request.arguments or request.headers.get("authorization", "").startswith("AWS ")
        signed_path = path if is_v2 else request.path
        await call.authenticate(
            partial(verify_request, request.method, signed_path, request.query, request.headers, now_s=time.time())
        )
        _check_query_syntax(request.query)
        _move_query_to_headers(request)
        check_key(key)
        operation = operations.select(call)
        operation.check(call)
        return await self._run(operation.name, operation.handler, call)

    def _run(self, operation: str, handler: Callable[[Call], Awaitable[Response]], call: Call) -> Awaitable[Response]:
        call.request.operation = operation
        if call.request.credential is not None:  # A form is not authenticated yet, and checks its key itself.
            access.authorize(self._hook, call.request.credential, call)
        return run_under_faults(self._hook, call, handler) if self._hook.has_rules else handler(call)


def _preflight(request: Request) -> Response:
    """Answer a CORS preflight request, allowing the method and the headers that it names."""
    headers = {
        "Access-Control-Allow-Methods": request.headers.get("access-control-request-method", ""),
        "Access-Control-Allow-Headers": request.headers.get("access-control-request-headers", ""),
    }
    return Response(headers=headers)


def _path_style(request: Request) -> str:
    """Return the path with the bucket in front. Clients put it in the host name unless the endpoint is an address."""
    host = request.headers.get("host", "").partition(":")[0]
    return f"/{host.removesuffix('.localhost')}{request.path}" if host.endswith(".localhost") else request.path


def _check_query_syntax(query: str) -> None:
    """Refuse a query that would lose information in `Request.arguments`."""
    try:
        pairs = set(parse_qsl(query, keep_blank_values=True, errors="strict"))
    except UnicodeDecodeError:
        raise S3Error("InvalidURI") from None
    for name, value_count in Counter(name for name, _ in pairs).items():
        if value_count > 1:
            raise S3Error("InvalidArgument", f"The query parameter {name!r} has more than one value.")


def _move_query_to_headers(request: Request) -> None:
    """Copy the headers that a presigned URL carries in its query. A real header must not replace a signed value."""
    is_v2 = "Signature" in request.arguments
    for parameter, value in request.arguments.items():
        name = parameter.lower()
        if name in parameters.HEADERS_IN_URL and not (is_v2 and name.startswith("content-")):
            request.headers[name] = value  # Version 2 signs the content headers themselves, not their copies
        if not name.startswith("x-amz-") or name in parameters.SIGNATURE_PARAMETERS or (name, value) == EMPTY_CRC32:
            continue
        if request.headers.setdefault(name, value) != value:
            raise S3Error("InvalidArgument", f"{name} has different values in the query and in the headers.")
