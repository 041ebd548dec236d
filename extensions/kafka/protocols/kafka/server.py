"""Accept connections from Kafka clients, and dispatch their requests.

Every request gets a response, if only an error, and responses are sent in the order of the requests. A connection is
closed only for a frame that cannot be parsed, for a failed request that expects no response, for a failed or revoked
login, for a refused read that has no retriable error, or by a fault. A fault is a failure that a rule of
`tenfold fault` injects: an error, a throttle or a lost reply.

If the cluster has a secret, a client must log in with SASL, unless it runs on this host as the same operating-system
user as the node. As in Kafka, any request other than ApiVersions closes the connection until then.
"""

import asyncio
import struct
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import structlog
from kio.schema.api_versions.v4.request import ApiVersionsRequest
from kio.schema.api_versions.v4.response import ApiVersion, ApiVersionsResponse
from kio.schema.errors import ErrorCode
from kio.static.primitive import i16
from kio.static.protocol import Entity

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.security.local_user import is_own_user
from tenfold.extensions.kafka.protocols.kafka import access, describe_configs_v0, faults, sasl, trace, transactions
from tenfold.extensions.kafka.protocols.kafka.api import Api, Caller, Effect
from tenfold.extensions.kafka.protocols.kafka.errors import Disconnect, KafkaError
from tenfold.extensions.kafka.protocols.kafka.messages import (
    CLIENT_ID_START,
    NO_THROTTLE,
    SIZE_BYTES,
    ApiKey,
    decode_request,
    encode_frame,
    encode_response,
)
from tenfold.node.faults.details import (
    Details,
    Outcome,
)
from tenfold.node.faults.hook import INJECTED, RequestHook
from tenfold.node.faults.pipeline import Failure, Pipeline
from tenfold.node.faults.table import Request as HookRequest
from tenfold.node.faults.ticket import Dropped, Ticket
from tenfold.node.protocols.endpoints.stream_server import StreamConnection, StreamServer

FRAME_BYTES_MAX = 64 * 1024 * 1024
"""Far more than the largest valid batch, so that a client that sends a larger one still gets an error response."""
OTHER_FRAME_BYTES_MAX = 4 * 1024 * 1024
"""The limit for every API but Produce. Their requests consist of small fields, which are slow to parse."""
LOGIN_FRAME_BYTES_MAX = 64 * 1024
"""The limit for a client that has not logged in yet."""
REQUESTS_IN_FLIGHT_MAX = 100
"""A connection with this many unanswered requests is not read until one is answered."""
API_KEY_BYTES = 2
"""A request starts with its API key, a big-endian integer of this size."""
NO_ACKS = 0
"""The value of `acks` with which a producer expects no response."""
LEADER_ONLY = 1
"""The value of `acks` with which Kafka responds before any follower has the records."""
ALL_REPLICAS = -1
"""The value of `acks=all`."""

log = structlog.get_logger("kafka")

ResponseTask = asyncio.Future[bytes | None]
"""The future result of `KafkaServer.respond`: the bytes to send, or None to close the connection."""


@dataclass(slots=True)
class KafkaCall:
    """A decoded request, which names its topics. `unknown_names` stand for topic ids that do not exist."""

    key: int
    api: Api[Any]
    request: Any
    caller: Caller
    unknown_names: Collection[str]
    on_start: Callable[[], object] | None


class KafkaServer(StreamServer["Connection"], Pipeline[KafkaCall, Entity | None]):
    """Serves `apis`, which maps API keys to their handlers, and ApiVersions.

    `hook` chooses the faults to inject, counts requests for the metrics, and holds the table of credentials. `settings`
    contains the cluster's secret. By default there are no faults and no authentication.
    """

    read_buffer_bytes = 1024 * 1024

    def __init__(
        self, apis: Mapping[int, Api[Any]], hook: RequestHook | None = None, settings: ProtocolSettings | None = None
    ) -> None:
        self.settings = settings or ProtocolSettings()
        self.hook = hook or RequestHook("kafka")
        api_versions = Api(
            oldest=0,
            newest=4,
            handler=self._api_versions,
            error_response=_api_versions_error,
            retriable_code=ErrorCode.unknown_server_error,
        )
        self.apis: dict[int, Api[Any]] = {**apis, ApiKey.API_VERSIONS: api_versions}
        super().__init__(partial(Connection, self))

    def effect_of(self, key: int) -> Effect:
        """Return whether, and which, later requests wait for a request of this API. None wait for an unknown API."""
        return self.apis[key].effect if key in self.apis else Effect.NONE

    async def respond(self, frame: bytes, caller: Caller, on_start: Callable[[], object] | None = None) -> bytes | None:
        """Return the bytes to send in response to a frame, or None if the connection must be closed.

        The bytes are empty for a request that expects no response. `on_start` is called when its handler starts.

        If the request names topics by id, it is translated to names for the handler, and the response is translated
        back. This also sets `caller.client_id`.
        """
        key, version, correlation_id = struct.unpack_from(">hhi", frame)
        api = self.apis.get(key)
        is_removed_version = (key, version) == describe_configs_v0.KEY_AND_VERSION
        if is_removed_version:
            version, frame = 1, frame + describe_configs_v0.WITHOUT_SYNONYMS
        if api is None or version not in api.versions:
            return self._unsupported_version(key, version, correlation_id)
        try:
            caller.client_id, request = decode_request(key, version, frame)
        except Exception as error:  # kio does not limit what it raises for malformed input
            log.warning("cannot parse request", key=key, version=version, error=repr(error))
            return None
        if translation := await api.translation_for(key, request, caller):
            request = translation.request_with_names(api.newest)

        def encode(response: Entity) -> bytes:
            if is_removed_version:
                return encode_frame(describe_configs_v0.to_response(response), correlation_id)
            versioned = translation.response_with_ids(response) if translation else response
            return encode_response(key, version, correlation_id, versioned)

        call = KafkaCall(key, api, request, caller, translation.unknown_names if translation else (), on_start)
        try:
            is_handshake = key == ApiKey.API_VERSIONS
            response = await (self.serve_internal(call) if is_handshake else self.serve(call, caller.transport))
            return b"" if response is None else encode(response)
        except Disconnect, Dropped:
            return None
        except Exception as error:
            refusal = _as_kafka_error(call, error)
            expects_response = getattr(request, "acks", None) != NO_ACKS
            return encode(api.error_response(request, refusal)) if expects_response else None

    def operation_of(self, call: KafkaCall) -> str:
        return faults.OPERATION_NAMES[call.key]

    async def admit(self, call: KafkaCall) -> None:
        credential = call.caller.credential
        if credential and (
            error := access.refusal_of(self.hook, credential, call.key, call.request, call.unknown_names)
        ):
            raise error

    async def run(self, call: KafkaCall) -> Entity | None:
        if call.on_start is not None:
            call.on_start()
        response = await call.api.handle(call.request, call.caller)
        if isinstance(response, KafkaError):
            raise response
        return response

    async def run_when_released(self, call: KafkaCall, ticket: Ticket) -> Entity | None:
        """Pass the BEFORE point and run the request. A throttled one is not rejected, but held for a while."""
        rejection = await ticket.before(partial(self.detail, call))
        if rejection is None:
            reply = await self.run_in_turn(call, ticket.origin)
            return self.fail_after_effect(call, ticket.applied_error, reply) if ticket.applied_error else reply
        if rejection.kind is not Kind.THROTTLE:
            raise self.injected_error(call, rejection)
        await asyncio.sleep(faults.THROTTLE_S)
        response = await self.run_in_turn(call, ticket.origin)
        return None if response is None else faults.with_throttle_time(response)

    def needs_seat(self, call: KafkaCall) -> bool:
        return call.key != ApiKey.FETCH and super().needs_seat(call)  # It is a long poll, and reads in time slices.

    def failure_for(self, call: KafkaCall, error: Exception) -> Failure:
        if isinstance(error, TenfoldError) and error.code is Code.OVERLOADED:
            has_error = call.key not in faults.WITHOUT_RETRIABLE_ERROR
            error = KafkaError(call.api.retriable_code, error.message) if has_error else Disconnect()
        if isinstance(error, Disconnect):
            return Failure(error, "DISCONNECTED", "", is_server_failure=True)
        error = _as_kafka_error(call, error)
        server_failures = (call.api.retriable_code, ErrorCode.unknown_server_error)
        is_server_failure = error.code in server_failures or error.message == INJECTED
        return Failure(error, error.code.name.upper(), error.message or "", is_server_failure)

    def reports_failure(self, reply: Entity | None) -> bool:
        return bool(getattr(reply, "throttle_time", None))

    def describe(self, call: KafkaCall) -> HookRequest:
        return self.hook.describe(self.operation_of(call), faults.resources_of(call.request), call.caller.client_id)

    async def traits(self, call: KafkaCall) -> Mapping[str, bool]:
        return {
            "acks=all": getattr(call.request, "acks", None) == ALL_REPLICAS,
            "acks=0 or 1": getattr(call.request, "acks", None) in (NO_ACKS, LEADER_ONLY),
            "member of a group": bool(getattr(call.request, "member_id", "")),
        }

    def injected_error(self, call: KafkaCall, rule: Rule) -> KafkaError | Disconnect:
        """Return the rule's error. By default that is NOT_ENOUGH_REPLICAS with `acks=all`, or the API's own."""
        if rule.behaviour.status == ErrorCode.producer_fenced:
            return KafkaError(transactions.fenced_code(call.request), INJECTED)
        if rule.behaviour.code:
            return KafkaError(rule.behaviour.status, INJECTED)
        if call.key in faults.WITHOUT_RETRIABLE_ERROR:
            return Disconnect()
        awaits_replicas = getattr(call.request, "acks", None) == ALL_REPLICAS
        return KafkaError(ErrorCode.not_enough_replicas if awaits_replicas else call.api.retriable_code, INJECTED)

    def detail(self, call: KafkaCall) -> Details:
        return trace.detail(self.operation_of(call), call.request)

    def summarize(self, call: KafkaCall, reply: Entity | None) -> Outcome:
        return trace.summarize(self.operation_of(call), reply)

    def _unsupported_version(self, key: int, version: int, correlation_id: int) -> bytes:
        """Return the response to an unknown API or version. Except for ApiVersions, it is only the error code."""
        if key == ApiKey.API_VERSIONS:  # every client can read version 0, and picks a supported version from it
            return encode_response(key, 0, correlation_id, self._build_versions_response(ErrorCode.unsupported_version))
        # A client that has not asked for the versions fails to decode this, so only the log can tell why.
        log.warning("request refused", reason=f"version {version} of the API with the key {key} is not supported")
        body = struct.pack(">ih", correlation_id, ErrorCode.unsupported_version)
        return len(body).to_bytes(SIZE_BYTES, "big") + body

    async def _api_versions(self, request: ApiVersionsRequest, caller: Caller) -> ApiVersionsResponse:
        return self._build_versions_response(ErrorCode.none)

    def _build_versions_response(self, error_code: ErrorCode) -> ApiVersionsResponse:
        """List every served API with its range of versions."""
        ranges = {key: (api.oldest, api.versions[-1]) for key, api in self.apis.items()}
        ranges |= {key: (0, newest) for key, newest in sasl.NEWEST_VERSIONS.items()}
        versions = tuple(
            ApiVersion(api_key=i16(key), min_version=i16(oldest), max_version=i16(newest))
            for key, (oldest, newest) in ranges.items()
        )
        return ApiVersionsResponse(error_code=error_code, api_keys=versions, throttle_time=NO_THROTTLE)


def _as_kafka_error(call: KafkaCall, error: Exception) -> KafkaError:
    """Return the error to report. A bug in a handler is logged, and fails only its own request."""
    if isinstance(error, KafkaError):
        return error
    log.error("request failed", key=call.key, client=call.caller.client_id, exc_info=error)
    return KafkaError(ErrorCode.unknown_server_error)


def _api_versions_error(request: ApiVersionsRequest, error: KafkaError) -> ApiVersionsResponse:
    return ApiVersionsResponse(error_code=error.code, api_keys=(), throttle_time=NO_THROTTLE)


class Connection(StreamConnection):
    """One client connection. Its requests run concurrently, and a separate task sends their responses in order."""

    def __init__(self, server: KafkaServer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(reader, writer)
        self._server = server
        peer = writer.get_extra_info("peername")
        sockname = writer.get_extra_info("sockname")
        self._caller = Caller(local_host=sockname[0], peer_host=peer[0] if peer else "", transport=writer.transport)
        self._responses: asyncio.Queue[ResponseTask | None] = asyncio.Queue(REQUESTS_IN_FLIGHT_MAX)
        self._sasl = sasl.SaslExchange(server.settings, server.hook.credentials)
        self._is_authenticated = not server.settings.secret or is_own_user(peer or (), sockname)

    async def serve(self) -> None:
        """Serve the connection until its input ends and all responses are sent."""
        sender = asyncio.ensure_future(self._send_responses())
        try:
            with suppress(OSError, asyncio.IncompleteReadError, Disconnect):
                await self._start_requests()
            await self._responses.put(None)  # ends the sender after the responses that are still queued
            await sender
        finally:
            sender.cancel()

    async def _start_requests(self) -> None:
        """Start requests in the order of their arrival. As in Kafka, a request sees the connection's earlier writes.

        SASL messages are handled here, one at a time. Reading ends at a frame of an invalid length, or at a request
        other than ApiVersions from a client that has yet to log in.
        """
        running_writes: set[ResponseTask] = set()
        pipelined_key = None  # the API whose requests need not wait for the running writes
        while (frame := await self._read_frame()) is not None:
            key = int.from_bytes(frame[:API_KEY_BYTES], "big")
            if self._sasl.expects_bare_frames or key in sasl.NEWEST_VERSIONS:
                await self._continue_login(frame)
                continue
            if not self._is_authenticated and key != ApiKey.API_VERSIONS:
                log.warning("closed a connection that has not logged in with SASL", client=self._caller.peer_host)
                return
            if running_writes and key != pipelined_key:
                await asyncio.wait(running_writes)
            if not self._server.hook.is_active:
                task = asyncio.ensure_future(self._server.respond(frame, self._caller))
            elif self.writer.is_closing():  # A dropped connection loses its backlog.
                return
            else:
                task = await self._start_when_released(frame)
            effect = self._server.effect_of(key)
            if effect is not Effect.NONE:
                # All running writes are now of this API, because those of any other were awaited above.
                pipelined_key = key if effect is Effect.PIPELINED_WRITE else None
                running_writes.add(task)
                task.add_done_callback(running_writes.discard)
            await self._responses.put(task)

    async def _start_when_released(self, frame: bytes) -> asyncio.Task[bytes | None]:
        """Start a request, and wait while the gate or a delay holds it, so that those behind it keep their order."""
        has_started = asyncio.Event()
        task = asyncio.ensure_future(self._server.respond(frame, self._caller, has_started.set))
        task.add_done_callback(lambda _: has_started.set())
        await has_started.wait()
        return task

    async def _continue_login(self, frame: bytes) -> None:
        """Handle a SASL message. Raises Disconnect if the login fails. Revoking its credential ends the connection."""
        self._is_authenticated = False  # A client that begins to log in gets only the rights of that login.
        response = asyncio.get_running_loop().create_future()
        response.set_result(await self._sasl.respond(frame))
        # This must come before the wait for room in the queue, during which the secret may be replaced.
        self.revocation.follow(self._sasl.credential or self._server.hook.credentials.cluster_secret)
        await self._responses.put(response)
        if self._sasl.has_failed:
            raise Disconnect
        self._is_authenticated = self._sasl.is_complete
        self._caller.credential = self._sasl.credential

    async def _read_frame(self) -> bytes | None:
        """Return the next request without its length prefix, or None if that length is out of range.

        The limit is lower before the login, and higher for Produce than for the other APIs.
        """
        size = int.from_bytes(await self.reader.readexactly(SIZE_BYTES), "big")
        size_min = 1 if self._sasl.expects_bare_frames else CLIENT_ID_START  # the fixed part of a request header
        size_max = FRAME_BYTES_MAX if self._is_authenticated else LOGIN_FRAME_BYTES_MAX
        if not size_min <= size <= size_max:
            return None
        if size <= OTHER_FRAME_BYTES_MAX:
            return await self.reader.readexactly(size)
        # Only the API key of a large frame is read at first, to see whether it may be this large.
        key_bytes = await self.reader.readexactly(API_KEY_BYTES)
        api_key = int.from_bytes(key_bytes, "big")
        if api_key != ApiKey.PRODUCE and api_key in self._server.apis:  # an unknown API is refused without parsing
            return None
        return key_bytes + await self.reader.readexactly(size - len(key_bytes))

    async def _send_responses(self) -> None:
        """Send the queued responses in order, each when it is ready. None in the queue closes the connection."""
        while (task := await self._responses.get()) is not None:
            with suppress(OSError):
                response = await task
                if response is None:
                    self.writer.close()
                elif not self.writer.is_closing():
                    self.writer.write(response)
                    await self.writer.drain()
        self.writer.close()
