"""Takes each request through the pipeline, and forwards it once. Its signature has been verified."""

import re
from http import HTTPStatus

import aiohttp
from yarl import URL

from tenfold.cluster.errors import PermissionDenied
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.extensions.aws.protocols.aws.errors import AwsError
from tenfold.extensions.aws.protocols.aws.operations import INVOCATION_HEADER
from tenfold.extensions.aws.protocols.aws.regions import ACCOUNT
from tenfold.extensions.aws.protocols.aws_fallback.calls import FallbackCall, error_code_of
from tenfold.node.engines.reset.write_lease import WriteLease
from tenfold.node.faults import table
from tenfold.node.faults.details import OK, Details, Outcome, render, render_fields
from tenfold.node.faults.hook import INJECTED, RequestHook
from tenfold.node.faults.pipeline import Failure, Pipeline
from tenfold.node.protocols.http.server import Response

PROTOCOL = "aws-fallback"
REPLY_BYTES_MAX = 64 * 1024 * 1024
FORWARDED_HEADER = "x-tenfold-forwarded"
UNFORWARDED_HEADERS = frozenset(
    {"connection", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade", "expect", "host", "content-length"}
    | {"x-amz-security-token"}
)
AUTOMATIC_HEADERS = ("Accept", "Accept-Encoding", "Content-Type", "User-Agent")
SIGNATURE = re.compile(r"(?<=Signature=)[0-9a-f]{64}")
"""An emulator needs the rest of the Authorization header, which names the service and the region."""
SHOWN_PARAMETER = re.compile(r"(?:Name|Id|Arn)$")
"""The trace shows only what names a resource. Other values may be secrets, as those of Secrets Manager are."""


class FallbackService(Pipeline[FallbackCall, Response]):
    def __init__(self, url: str, hook: RequestHook, lease: WriteLease) -> None:
        self.hook = hook
        self._lease = lease
        self._url = url

    async def handle(self, call: FallbackCall) -> Response:
        """Return the emulator's reply, or an error in the service's format. Raises Dropped."""
        try:
            return await self.serve(call, call.request.connection)
        except AwsError as error:
            return call.encode_error(error)

    def operation_of(self, call: FallbackCall) -> str:
        return call.operation

    async def admit(self, call: FallbackCall) -> None:
        request = call.request
        if FORWARDED_HEADER in request.headers:
            raise AwsError("InvalidAction", "--aws-fallback names a Tenfold cluster instead of an emulator.")
        if not request.path.startswith("/"):  # It would change the host of the forwarded URL.
            raise AwsError("InvalidAction", "The request's target must be a path.")
        if request.credential is not None:  # No grant names the emulator's resources.
            request.credential.require_admin(call.name)

    def needs_seat(self, call: FallbackCall) -> bool:
        return False  # The emulator does the work, and a read may be a long poll.

    async def run(self, call: FallbackCall) -> Response:
        await self._lease.wait()  # A reset would delete what the request writes.
        request = call.request
        headers = {name: value for name, value in request.headers.items() if _is_forwarded(name)}
        headers |= {FORWARDED_HEADER: "1", "x-moto-account-id": ACCOUNT}  # Its ARNs then have the cluster's account.
        if "authorization" in headers:
            headers["authorization"] = SIGNATURE.sub("0" * 64, headers["authorization"])
        url = URL(self._url + request.path + (f"?{request.query}" if request.query else ""), encoded=True)
        session = aiohttp.ClientSession(auto_decompress=False, skip_auto_headers=AUTOMATIC_HEADERS)
        async with (
            session,
            session.request(
                request.method, url, headers=headers, data=call.body or None, allow_redirects=False
            ) as reply,
        ):
            body = bytearray()
            async for chunk in reply.content.iter_any():
                body += chunk
                if len(body) > REPLY_BYTES_MAX:
                    raise ValueError(f"its reply has over {REPLY_BYTES_MAX} bytes")
            reply_headers = {
                name.lower(): value for name, value in reply.headers.items() if _is_forwarded(name.lower())
            }
            return Response(reply.status, reply_headers, bytes(body))

    def failure_for(self, call: FallbackCall, error: Exception) -> Failure:
        if isinstance(error, PermissionDenied):
            error = AwsError("AccessDeniedException", error.message, HTTPStatus.FORBIDDEN.value)
        elif not isinstance(error, AwsError):
            message = f"The AWS fallback at {self._url} has not answered: {str(error) or type(error).__name__}"
            error = AwsError("ServiceUnavailable", message, HTTPStatus.SERVICE_UNAVAILABLE.value)
        return Failure(error, error.code, str(error), error.is_failure)

    def reports_failure(self, reply: Response) -> bool:
        return reply.status >= HTTPStatus.INTERNAL_SERVER_ERROR

    def describe(self, call: FallbackCall) -> table.Request:
        return self.hook.describe(call.operation, [call.name, call.service])

    def injected_error(self, call: FallbackCall, rule: Rule) -> AwsError:
        if rule.kind is Kind.THROTTLE:
            return call.throttling_error(f"Rate exceeded ({INJECTED})")
        return AwsError("InternalFailure", f"The request has failed ({INJECTED})", 500)

    def detail(self, call: FallbackCall) -> Details:
        names = {name: value for name, value in call.parameters.items() if SHOWN_PARAMETER.search(name)}
        return Details(
            summary=render(call.operation, call.name, call.rest_path, render_fields(names)),
            shape=" ".join(sorted({name.partition(".")[0] for name in call.parameters} - {"Version"})),
            arguments=(call.name, call.request.path, call.request.query, call.body),
            call_id=call.request.headers.get(INVOCATION_HEADER, ""),
        )

    def summarize(self, call: FallbackCall, reply: Response) -> Outcome:
        return Outcome(str(reply.status), OK if reply.status < HTTPStatus.BAD_REQUEST else error_code_of(reply))


def _is_forwarded(header: str) -> bool:
    return header not in UNFORWARDED_HEADERS
