"""One port for S3, SQS, SNS, STS, DynamoDB and Kinesis.

A request of a JSON protocol names its service in the `X-Amz-Target` header. SNS and STS, which use the Query protocol,
are recognised by the service that the request was signed for. Other requests are for S3. Each service that can be
disabled is a protocol of an extension, whose `service.py` defines `open_service`. It is imported on the service's
first request. Requests for any other AWS service go to the emulator that `--aws-fallback` names, if there is one.

The JSON protocols are also served over HTTP/2, which the JavaScript and Java SDKs use for Kinesis.

Invariant: if the cluster has a secret, only requests that are signed with it or with a named credential are served.
This module verifies JSON and Query requests. S3 verifies its own, because it streams their bodies.
"""

import asyncio
import json
import socket
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from urllib.parse import quote

from tenfold.cluster import extensions
from tenfold.cluster.errors import Unavailable
from tenfold.cluster.extensions import Part
from tenfold.cluster.formats.aws_signatures import SIGNATURE_ERROR_MESSAGES, verify_request
from tenfold.cluster.local.aws_fallback import parse_aws_fallback
from tenfold.cluster.protocols import PROTOCOLS, TESTED_PROGRAM_APP_ID
from tenfold.extensions.aws.protocols.aws.cross_origin import allows_any_origin
from tenfold.extensions.aws.protocols.aws.errors import AwsError
from tenfold.extensions.aws.protocols.aws.query import FORM_BYTES_MAX, error_response
from tenfold.extensions.aws.protocols.aws.regions import signed_scope
from tenfold.extensions.aws.protocols.aws.signing_keys import SigningKeys
from tenfold.extensions.aws.protocols.aws_fallback.calls import FallbackCall
from tenfold.extensions.aws.protocols.aws_fallback.service import PROTOCOL as FALLBACK_PROTOCOL
from tenfold.extensions.aws.protocols.aws_fallback.service import FallbackService
from tenfold.extensions.aws.protocols.sts import service as sts
from tenfold.node.engines.reset.background import ResetTasks
from tenfold.node.engines.reset.write_lease import WriteLease
from tenfold.node.late_imports import load_module
from tenfold.node.protocols.endpoints.listeners import tls_of
from tenfold.node.protocols.endpoints.registry import Endpoints
from tenfold.node.protocols.endpoints.tls import HTTP_REFUSAL, EndpointTls
from tenfold.node.protocols.http.server import Request, Response, serve
from tenfold.node.protocols.http.versions import ALPN_PROTOCOLS, Http2Server

PLAINTEXT_REFUSAL = HTTP_REFUSAL
BODY_BYTES_MAX = 16 * 1024 * 1024
"""The size limit of a JSON request."""
CBOR_TYPE = "application/x-amz-cbor-1.1"
INLINE_CBOR_BYTES_MAX = 8 * 1024
"""Each byte may be a value, which takes microseconds to convert."""
FORM_NAMESPACE = "http://queue.amazonaws.com/doc/2012-11-05/"
"""The XML namespace of errors in the form-encoded Query protocol."""
QUERY_SERVICES = "sns", "sts"
TARGETS = {
    "s3": ("",),
    "sqs": ("AmazonSQS",),
    "sns": ("sns",),
    "dynamodb": ("DynamoDB_20120810", "DynamoDBStreams_20120810"),
    "kinesis": ("Kinesis_20131202",),
}
"""The keys under which `_Router.services` lists each service."""
OWN_SERVICES = (*TARGETS, "sts")
QUOTED_NAME_MAX = 64
"""The most characters of a service's name, which the client chooses, that an error message repeats."""
S3_CONTROL_HEADER = "x-amz-account-id"
"""Marks a request of S3 Control, which is signed like one of S3."""

Service = Callable[[Request], Awaitable[Response]]


async def open_endpoint(endpoints: Endpoints, sockets: Sequence[socket.socket]) -> Callable[[], Awaitable[None]]:
    """Serve the enabled AWS services on `sockets`, and return the function that stops serving.

    `endpoints` holds what all protocol endpoints of the node share: the settings, the node and a client of the cluster.
    """
    await endpoints.client()  # No connection is accepted until the cluster answers.
    keys = SigningKeys(endpoints.settings, endpoints.node.access)
    enabled = [name for name in PROTOCOLS["aws"].serves if endpoints.settings.serves(name)]
    services: dict[str, Service] = {"sts": partial(sts.handle_request, keys)}
    for name in enabled:
        service = _LazyService(name, endpoints)
        services |= dict.fromkeys(TARGETS[name], service.handle)
        if endpoints.is_in_use("aws"):  # A restarted node takes over clients, which should not have to wait.
            await service.open()

    def allows_cross_origin(request: Request) -> bool:
        """Return whether any web page may send this request: it is for S3, and authentication is on."""
        # Without a secret no signature is checked, so nothing would limit what a web page can do.
        return keys.are_required and allows_any_origin(request)

    url = endpoints.settings.aws_fallback
    fallback = None
    if url:
        lease = WriteLease(endpoints.node, endpoints.parts[ResetTasks].barrier, endpoints.client)
        fallback = FallbackService(parse_aws_fallback(url), endpoints.hook(FALLBACK_PROTOCOL), lease)
    router = _Router(services, enabled, keys, endpoints.settings.deduplicates_retries, fallback)

    def open_http2(host_names: frozenset[str]) -> Http2Server:
        """Return the HTTP/2 server, which accepts requests for `host_names`."""
        from tenfold.node.protocols.http import http2  # Few clients need the h2 library.

        return http2.Server(router.handle_http2, host_names)

    tls = _tls_with_alpn(endpoints, sockets[0])
    return await serve(router.handle, sockets, allows_cross_origin=allows_cross_origin, open_http2=open_http2, tls=tls)


def _tls_with_alpn(endpoints: Endpoints, sock: socket.socket) -> EndpointTls | None:
    """Return the socket's TLS setting with a context of its own that offers HTTP/2, or None without TLS."""
    tls = tls_of(sock)
    if tls is None or (context := endpoints.security.server_context()) is None:
        return None
    context.set_alpn_protocols(ALPN_PROTOCOLS)
    return replace(tls, context=lambda: context)


class _LazyService:
    """A service that starts on its first request, so that a client of SQS does not wait for the imports of S3."""

    def __init__(self, name: str, endpoints: Endpoints) -> None:
        self._name = name
        self._endpoints = endpoints
        self._service: Service | None = None

    async def open(self) -> Service:
        module = await load_module(f"{extensions.package(Part.PROTOCOL, self._name)}.service")
        client = await self._endpoints.client()
        if self._service is None:  # Another request may have opened it meanwhile.
            self._service = module.open_service(self._endpoints, client)
        return self._service

    async def handle(self, request: Request) -> Response:
        service = self._service or await self.open()
        return await service(request)


@dataclass(frozen=True)
class _Router:
    """Passes each request to the service that it is meant for."""

    services: Mapping[str, Service]
    """By the prefix of `X-Amz-Target`, which is empty for S3, or by the name of a Query service."""
    enabled_names: Sequence[str]
    """The names of the enabled services, for error messages."""
    keys: SigningKeys
    deduplicates_retries: bool
    fallback: FallbackService | None

    async def handle(self, request: Request) -> Response:
        """Route a request by its target header or, without one, by the service that it was signed for.

        A request with neither a target nor a signature for another service goes to S3. S3 Control, the form-encoded
        protocol of older SQS clients, and services that are unknown or disabled get an error response.
        """
        is_under_test = TESTED_PROGRAM_APP_ID in request.headers.get("user-agent", "")
        request.deduplicates_retries = self.deduplicates_retries and not is_under_test
        target = request.headers.get("x-amz-target", "")
        prefix = target.partition(".")[0]
        signed_for = signed_scope(request).service
        if self.fallback is not None and _is_for_other_service(signed_for, prefix):
            return await self._forward(self.fallback, request, signed_for or prefix)
        if not target and signed_for in QUERY_SERVICES and signed_for in self.services:
            return await self._handle_query(self.services[signed_for], request)
        if S3_CONTROL_HEADER in request.headers:
            # After this error code, Terraform's provider manages the tags of a bucket through S3 itself.
            error = AwsError("MethodNotAllowed", "Tenfold does not serve the AWS service 's3control'.", 405)
            return error_response(error, FORM_NAMESPACE)
        if not target and not signed_for.startswith("s3"):  # It may still be for S3 if `signed_for` is empty.
            if _is_form_encoded(request) and signed_for in ("", "sqs"):
                message = "Form-encoded requests are not supported. Use an SDK of November 2023 or later."
                return _form_error("AWS.SimpleQueueService.UnsupportedOperation", message)
            if signed_for:
                return self._reject_unknown_service(request, signed_for)
        service = self.services.get(prefix)
        if service is None or prefix in QUERY_SERVICES:  # A Query service cannot be called with a target header.
            service_name = signed_for or prefix or "s3"  # Without a target, the missing service is S3.
            return self._reject_unknown_service(request, service_name)
        if target:
            return await self._handle_json(service, request)
        return await service(request)  # S3 verifies the signature itself.

    async def handle_http2(self, request: Request) -> Response:
        """Route an HTTP/2 request. S3 is refused, because only the HTTP/1.1 server can stream its bodies."""
        target_prefix, _, _ = request.headers.get("x-amz-target", "").partition(".")
        if not target_prefix:
            message = "Only Kinesis, SQS and DynamoDB are served over HTTP/2. Use HTTP/1.1 for other services."
            return error_response(AwsError("HttpVersionNotSupported", message, 505), FORM_NAMESPACE)
        return await self.handle(request)

    async def _handle_json(self, service: Service, request: Request) -> Response:
        """Verify the signature of a request in an AWS JSON protocol, and pass the request to `service`.

        A body of more than `BODY_BYTES_MAX` is refused. Only Kinesis may be called in CBOR.
        """
        content_type = request.headers.get("content-type", "")
        if content_type == CBOR_TYPE and request.headers["x-amz-target"].startswith(TARGETS["kinesis"]):
            return await self._handle_cbor(service, request)
        if "cbor" in content_type:
            message = f"CBOR is not supported, except for Kinesis as {CBOR_TYPE}. Send JSON."
            return _json_error("SerializationException", message, 415)
        error = await self._read_and_verify(request, BODY_BYTES_MAX)
        if error:
            return _json_error(error.code, str(error), error.status)
        return await service(request)

    async def _handle_cbor(self, service: Service, request: Request) -> Response:
        """Verify the signature of a request in CBOR, let `service` answer it in JSON, and convert the response."""
        cbor = await load_module("tenfold.extensions.aws.protocols.aws.cbor")  # Few clients need awscrt.
        error = await self._read_and_verify(request, BODY_BYTES_MAX)
        if not error:
            try:
                request.replace_body(await _convert(cbor.to_json, await request.read_body()))
            except ValueError as problem:
                error = AwsError("SerializationException", f"The request body is not valid CBOR: {problem}")
        response = _json_error(error.code, str(error), error.status) if error else await service(request)
        assert isinstance(response.body, bytes)
        body = await _convert(cbor.from_json, response.body)
        return Response(response.status, response.headers | {"Content-Type": CBOR_TYPE}, body)

    async def _handle_query(self, service: Service, request: Request) -> Response:
        """Verify the signature of a form-encoded request, and pass the request to `service`."""
        error = await self._read_and_verify(request, FORM_BYTES_MAX)
        if error:
            return error_response(error, FORM_NAMESPACE)
        return await service(request)

    async def _forward(self, fallback: FallbackService, request: Request, service: str) -> Response:
        """Verify the signature of a request for a service that Tenfold lacks, and pass the request on."""
        # Every service but S3 signs its path with the percent-encoding applied twice.
        error = await self._read_and_verify(request, BODY_BYTES_MAX, signed_path=quote(request.path))
        if error and error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            return _json_error(error.code, str(error), error.status)
        call = await FallbackCall.of(request, service)
        return call.encode_error(error) if error else await fallback.handle(call)

    async def _read_and_verify(self, request: Request, bytes_max: int, signed_path: str = "") -> AwsError | None:
        """Read the body of a request and, if authentication is on, verify its signature over its path or `signed_path`.

        Return None if the request may be served. Otherwise return the error: the body is longer than `bytes_max`,
        the signature is not valid, or the credentials cannot be read.
        """
        try:
            await request.read_body(bytes_max)
        except ValueError as error:
            return AwsError("RequestEntityTooLarge", str(error), 413)
        if not self.keys.are_required:
            return None
        try:
            code = await _verify_with_body(request, self.keys, signed_path or request.path)
        except Unavailable as error:
            return AwsError("ServiceUnavailable", error.message, 503)
        return AwsError(code, SIGNATURE_ERROR_MESSAGES.get(code, code)) if code else None

    def _reject_unknown_service(self, request: Request, name: str) -> Response:
        """Reject a request for another AWS service. AWS_ENDPOINT_URL sends all of an application's services here."""
        problem = "does not recognise this request for" if name in self.enabled_names else "does not serve"
        message = (
            f"Tenfold {problem} the AWS service {name[:QUOTED_NAME_MAX]!r}. "
            f"This endpoint serves {', '.join(self.enabled_names)}. "
            "Use --aws-fallback, or set AWS_ENDPOINT_URL_<SERVICE>, to send another service elsewhere."
        )
        if _is_form_encoded(request):
            return _form_error("InvalidAction", message)
        return _json_error("UnknownOperationException", message)


async def _convert(convert: Callable[[bytes], bytes], body: bytes) -> bytes:
    """Convert a body. A large one is converted in a thread, so that the node's other work continues."""
    return await asyncio.to_thread(convert, body) if len(body) > INLINE_CBOR_BYTES_MAX else convert(body)


def _is_for_other_service(signed_for: str, target_prefix: str) -> bool:
    """Return whether a request is for an AWS service that Tenfold lacks. One that is only disabled does not count."""
    if target_prefix:
        return signed_for not in OWN_SERVICES and not any(target_prefix in prefixes for prefixes in TARGETS.values())
    return signed_for not in ("", *OWN_SERVICES) and not signed_for.startswith("s3")


def _is_form_encoded(request: Request) -> bool:
    """Return whether the request uses the Query protocol, as STS, SNS and SQS clients before November 2023 do."""
    has_form_body = request.headers.get("content-type", "").startswith("application/x-www-form-urlencoded")
    return "Action" in request.arguments or (request.method == "POST" and has_form_body and not request.query)


async def _verify_with_body(request: Request, keys: SigningKeys, path: str) -> str:
    """Verify a request's signature against the hash of the received body. Return an AWS error code, or "" if valid.

    Signature Version 2 is refused. If a named credential has signed the request, the request is logged in as that
    credential. Raises Unavailable if the credentials cannot be read.
    """
    if "AWSAccessKeyId" in request.arguments or request.headers.get("authorization", "").startswith("AWS "):
        return "AccessDenied"  # Signature Version 2 does not sign the body.
    try:
        headers = request.headers | {"x-amz-content-sha256": sha256(await request.read_body()).hexdigest()}
        verify = partial(verify_request, request.method, path, request.query, headers, now_s=time.time())
        return await keys.authenticate(request, verify)
    except KeyError, ValueError:  # The signature is malformed.
        return "AccessDenied"


def _form_error(code: str, message: str) -> Response:
    """Return an error response in the XML format of the Query protocol."""
    return error_response(AwsError(code, message), FORM_NAMESPACE)


def _json_error(code: str, message: str, status: int = 400) -> Response:
    """Return an error response in the format of the JSON protocols."""
    body = json.dumps({"__type": code, "message": message}).encode()
    return Response(status, {"Content-Type": "application/x-amz-json-1.0"}, body)
