"""One client's connection: its handshake, the renewal of its session, and the order of its replies and events.

One task reads frames and answers pings. Another serves the requests in *runs*: consecutive writes, or consecutive
reads, which go to the shard together. Events that arrive during a run are merged with its replies by zxid.
"""

import asyncio
import math
import secrets
from collections import deque
from contextlib import suppress
from time import monotonic
from typing import NamedTuple

import structlog

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import MIB
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.security.closed_clients import identify_client
from tenfold.extensions.zookeeper.engine.model import RENEWAL_INTERVAL_MS, WRITES, Error, Op, ZooKeeperError
from tenfold.extensions.zookeeper.protocols.zookeeper import wire
from tenfold.extensions.zookeeper.protocols.zookeeper.login import Login
from tenfold.extensions.zookeeper.protocols.zookeeper.service import Call, Service
from tenfold.node.faults.ticket import Dropped
from tenfold.node.protocols.endpoints.stream_server import StreamConnection
from tenfold.proto.gen.zookeeper_pb2 import ZkCaller, ZkRequest, ZkResult

LOGIN_TIMEOUT_S = 30.0
RUN_REQUESTS_MAX = 64
BACKLOG_REQUESTS_MAX = 1000
BACKLOG_BYTES_MAX = 4 * MIB
"""Reading pauses while a connection has this many unserved requests, or bytes of them."""
UNSENT_EVENTS_MAX = 100_000
UNSENT_BYTES_MAX = 32 * MIB
"""A client that reads too slowly for its events is disconnected."""
DISCONNECTING_ERRORS = (Error.CONNECTION_LOSS, Error.SESSION_EXPIRED, Error.SESSION_MOVED)
"""These close the connection instead of getting a reply. A client learns of an expiry from its next handshake."""
SERVED_ALONE = (Op.AUTH, Op.CLOSE_SESSION)
VERSION = b"3.8.0-tenfold"
FOUR_LETTER_WORDS = {
    b"ruok": b"imok",
    b"isro": b"rw",
    b"envi": b"Environment:\nzookeeper.version=%s\n" % VERSION,
    b"srvr": b"Zookeeper version: %s\nMode: standalone\n" % VERSION,
}

log = structlog.get_logger("zookeeper")


class Frame(NamedTuple):
    xid: int
    opcode: int
    content: bytes


class Connection(StreamConnection):
    def __init__(
        self,
        service: Service,
        settings: ProtocolSettings,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        super().__init__(reader, writer)
        self._service = service
        self._login = Login(settings, service.hook.credentials, is_own_user=identify_client(writer.transport))
        self.caller = ZkCaller(address=(writer.get_extra_info("peername") or [""])[0].removeprefix("::ffff:"))
        self._timeout_s = LOGIN_TIMEOUT_S
        self._renew_at = 0.0
        self._was_renewed_by_handshake = False
        self._zxid = 0
        self._backlog: deque[Frame] = deque()
        self._backlog_bytes = 0
        self._has_taken_run = asyncio.Event()
        self._events: deque[tuple[int, bytes]] = deque()
        self._worker: asyncio.Task[None] | None = None
        self._silence: asyncio.TimerHandle | None = None

    async def serve(self) -> None:
        watches = self._service.sequencer.watches
        watches.register(self)
        try:
            with suppress(OSError, asyncio.IncompleteReadError):
                async with asyncio.timeout(LOGIN_TIMEOUT_S):
                    await self._shake_hands()
                await self._read_requests()
            if self._worker is not None:  # A request that has arrived runs even if its client has gone.
                await self._worker
        except (ZooKeeperError, TenfoldError) as error:
            self.disconnect(str(error))
        finally:
            watches.unregister(self)
            for activity in (self._worker, self._silence):
                if activity is not None:
                    activity.cancel()

    def disconnect(self, reason: str = "") -> None:
        if reason and not self.writer.is_closing():
            log.warning("client disconnected", reason=reason)
        self.writer.transport.abort()

    def _write(self, frames: bytes) -> None:
        if not self.writer.is_closing():
            self.writer.write(frames)

    # -- the session ---------------------------------------------------------------------------------------------------

    async def _shake_hands(self) -> None:
        """Create or resume a session, and wait for the login if one is needed. Raises Dropped to end the connection.

        The login follows the reply to the handshake. A new session is stored only once its client is admitted, and
        only then is a resumed one renewed.
        """
        prefix = await self.reader.readexactly(wire.INT.size)
        if prefix.isalpha():
            self._write(FOUR_LETTER_WORDS.get(prefix, prefix + b" is not supported by Tenfold.\n"))
            raise Dropped
        request = wire.parse_handshake(await self._read_content(prefix, wire.LOGIN_FRAME_BYTES_MAX))
        if request.opcode == Op.CREATE_SESSION:
            request.caller.session = 1 + secrets.randbits(62)
            request.password = secrets.token_bytes(wire.PASSWORD_BYTES)
        self.caller.session = request.caller.session
        self._timeout_s = request.timeout_ms / 1000
        request.defers_renewal = not self._login.is_admitted
        self._was_renewed_by_handshake = self._login.is_admitted and request.opcode == Op.RESUME_SESSION
        if self._login.is_admitted or request.opcode == Op.RESUME_SESSION:
            await self._attach_session(request)
        self._write(wire.encode_handshake(request.caller.session, request.timeout_ms, request.password))
        while not self._login.is_admitted:
            frame = await self._read_frame(wire.LOGIN_FRAME_BYTES_MAX)
            await self._authenticate(frame)
            if self._login.is_admitted and self.caller.connection and not await self._try_to_renew():
                raise Dropped
            self._write(wire.encode_reply(frame.xid, self._zxid))
        if not self.caller.connection:
            await self._attach_session(request)

    async def _attach_session(self, request: ZkRequest) -> None:
        result = await self._renew_with(request)
        if result.error == Error.SESSION_EXPIRED:
            self._write(wire.encode_handshake())
        if result.error:
            raise Dropped
        self.caller.connection = result.number

    async def _renew_with(self, request: ZkRequest) -> ZkResult:
        """Commit a request that renews the session. The connection is closed if no further renewal follows in time."""
        interval_s = RENEWAL_INTERVAL_MS / 1000
        self._renew_at = monotonic() + interval_s
        if self._silence is not None:
            self._silence.cancel()
        result = await self._service.sequencer.submit(request, self)
        self._silence = asyncio.get_running_loop().call_later(self._timeout_s + interval_s, self.disconnect)
        return result

    async def _try_to_renew(self) -> bool:
        """Renew the session, or give up early enough for the client to try another node."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout_s / 2):
                return not (await self._renew_with(ZkRequest(opcode=Op.PING, caller=self.caller))).error
        return False

    async def _authenticate(self, frame: Frame) -> None:
        """Apply an `auth` request. A failure, or any other request, gets AuthFailed and raises Dropped.

        A client of the cluster's own user is admitted before it logs in. A failure ends the session that it has
        resumed, which it could otherwise keep by reconnecting.
        """
        try:
            if frame.opcode != Op.AUTH:
                raise ZooKeeperError(Error.AUTH_FAILED, "first send ZOOKEEPER_AUTH with the scheme digest")
            await self._login.add(*wire.parse_auth(frame.content), self.caller)
        except ZooKeeperError as error:
            log.warning("login failed", error=str(error))
            self._write(wire.encode_reply(frame.xid, self._zxid, Error.AUTH_FAILED))
            if self._was_renewed_by_handshake:
                await self._service.sequencer.submit(ZkRequest(opcode=Op.CLOSE_SESSION, caller=self.caller), self)
            raise Dropped from None
        self.revocation.follow(self._login.revocable)

    # -- reading -------------------------------------------------------------------------------------------------------

    async def _read_content(self, prefix: bytes, size_max: int) -> bytes:
        (size,) = wire.INT.unpack(prefix)
        if not wire.REQUEST_HEADER.size <= size <= size_max:
            raise ZooKeeperError(Error.MARSHALLING_ERROR, f"a request of {size} bytes, must be 8 to {size_max}")
        return await self.reader.readexactly(size)

    async def _read_frame(self, size_max: int) -> Frame:
        content = await self._read_content(await self.reader.readexactly(wire.INT.size), size_max)
        xid, opcode = wire.REQUEST_HEADER.unpack_from(content)
        return Frame(xid, opcode, content)

    async def _read_requests(self) -> None:
        """Accept frames only under a recent renewal, so that a reply proves that the session has its whole timeout."""
        while not self.writer.is_closing():
            frame = await self._read_frame(wire.FRAME_BYTES_MAX)
            if monotonic() >= self._renew_at and not await self._try_to_renew():
                self.disconnect()
                return
            if frame.opcode == Op.PING:
                self._write(wire.encode_reply(frame.xid, self._zxid))
                await self.writer.drain()
                continue
            self._backlog.append(frame)
            self._backlog_bytes += len(frame.content)
            if self._worker is None:
                self._worker = asyncio.create_task(self._serve_backlog())
            while self._worker and (
                len(self._backlog) >= BACKLOG_REQUESTS_MAX or self._backlog_bytes >= BACKLOG_BYTES_MAX
            ):
                self._has_taken_run.clear()
                await self._has_taken_run.wait()

    # -- serving -------------------------------------------------------------------------------------------------------

    async def _serve_backlog(self) -> None:
        try:
            while self._backlog and not self.writer.is_closing():
                await self._serve_run(self._take_run())
            self._write(self._take_events())
        except Exception as error:
            if not isinstance(error, OSError | TenfoldError):
                log.exception("connection failed")
            self.writer.close()
        finally:
            self._worker = None
            self._has_taken_run.set()

    def _take_run(self) -> list[Frame]:
        """Remove the next run from the backlog. A fault or the gate may hold a request, which then runs alone."""
        run = [self._backlog.popleft()]
        is_write = run[0].opcode in WRITES
        size_max = 1 if self._service.hook.is_active or run[0].opcode in SERVED_ALONE else RUN_REQUESTS_MAX
        while self._backlog and len(run) < size_max:
            opcode = self._backlog[0].opcode
            if opcode in SERVED_ALONE or (opcode in WRITES) != is_write:
                break
            run.append(self._backlog.popleft())
        self._backlog_bytes -= sum(len(frame.content) for frame in run)
        self._has_taken_run.set()
        return run

    async def _serve_run(self, run: list[Frame]) -> None:
        if run[0].opcode == Op.AUTH:
            await self._authenticate(run[0])
            self._write(wire.encode_reply(run[0].xid, self._zxid))
            return
        credential = self._login.credential
        calls = [
            Call(frame.content, ZkRequest(opcode=frame.opcode, caller=self.caller), self, credential) for frame in run
        ]
        self._was_renewed_by_handshake = False  # It is served with the logins that it has sent so far.
        results = await self._service.serve_in_order(calls, self.writer.transport)
        output = bytearray()
        try:
            for frame, call, result in zip(run, calls, results, strict=True):
                if result.error in DISCONNECTING_ERRORS:
                    raise Dropped
                self._zxid = max(self._zxid, result.zxid)
                body = b"" if result.error else wire.encode_body(call.request, result)
                output += self._take_events(self._zxid) + wire.encode_reply(frame.xid, self._zxid, result.error, body)
            output += self._take_events()
        finally:
            self._write(bytes(output))
        if run[0].opcode == Op.CLOSE_SESSION:
            raise Dropped
        await self.writer.drain()

    def notify(self, zxid: int, event: int, path: str) -> None:
        if self.writer.is_closing():
            return
        self._events.append((zxid, wire.encode_event(event, path)))
        if self._worker is None:
            self._write(self._take_events())
        if len(self._events) > UNSENT_EVENTS_MAX or self.writer.transport.get_write_buffer_size() > UNSENT_BYTES_MAX:
            self.disconnect("it does not read its watch events")

    def _take_events(self, up_to_zxid: float = math.inf) -> bytes:
        frames = []
        while self._events and self._events[0][0] <= up_to_zxid:
            frames.append(self._events.popleft()[1])
        return b"".join(frames)
