"""A node's channel to another node. Its Raft stream runs on the event loop (see http2.py), and all else on grpc.aio."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Coroutine
from typing import Any
from weakref import WeakSet

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import Limits
from tenfold.cluster.ports import ChannelBroken, Stream
from tenfold.cluster.security.addresses import split_address
from tenfold.cluster.security.certificates import PEER_NAME
from tenfold.cluster.wire.channel import GrpcChannel
from tenfold.cluster.wire.credentials import Credentials
from tenfold.node.transport.http2 import Http2ClientStream
from tenfold.node.transport.raft_listener import RAFT_ALPN, RAFT_STREAM
from tenfold.proto.gen import peer_pb2

LOCATE_TIMEOUT_S = 30.0  # A link gives up sooner.


class PeerChannel(GrpcChannel):
    """A `ports.Channel`. If `credentials` use TLS, `tls_context` must present the same certificate."""

    def __init__(
        self, address: str, limits: Limits, credentials: Credentials, tls_context: ssl.SSLContext | None = None
    ) -> None:
        super().__init__(address, limits, credentials)
        assert (credentials.tls is None) == (tls_context is None)
        if tls_context is not None:
            tls_context.set_alpn_protocols(["h2", RAFT_ALPN])
        self._tls_context = tls_context
        self._raft_streams = WeakSet[_ConnectingStream]()

    def stream(self, service: str, method: str) -> Stream:
        if (service, method) != (RAFT_STREAM.service, RAFT_STREAM.name) or self._may_use_unix_socket:
            return super().stream(service, method)
        stream = _ConnectingStream(self._open_raft_stream)
        self._raft_streams.add(stream)
        return stream

    async def _open_raft_stream(self) -> Stream:
        """Connect to the peer's Raft listener. A peer of an older release has none, and is called through grpc.aio."""
        if self._closed:
            raise ChannelBroken(f"{self.address}: the channel is closed", sent=False)
        lookup = GrpcChannel(self.address, self._limits, self._credentials)
        try:
            location = await lookup.call("RaftListener", "Locate", peer_pb2.LocateRequest(), timeout_s=LOCATE_TIMEOUT_S)
        except TenfoldError as error:
            if error.code != Code.UNKNOWN_CAPABILITY:
                raise
            return super().stream(RAFT_STREAM.service, RAFT_STREAM.name)
        finally:
            await lookup.close()  # Even an unused connection keeps waking grpcio's threads.
        host, rpc_port = split_address(self.address)
        stream = Http2ClientStream(RAFT_STREAM, self.address, self._limits)
        try:
            await asyncio.get_running_loop().create_connection(
                lambda: stream,
                host,
                location.port or rpc_port,
                ssl=self._tls_context,
                server_hostname=PEER_NAME if self._tls_context else None,
            )
        except OSError as error:
            raise ChannelBroken(str(error), sent=False) from None
        except asyncio.CancelledError:
            stream.connection_lost(None)  # uvloop closes a connection that it has just made without reporting that.
            raise
        return stream

    async def close(self) -> None:
        for stream in self._raft_streams:
            stream.cancel()
        await super().close()


class _ConnectingStream:
    """A `ports.Stream` that connects on its first read or write. `cancel` also ends that attempt."""

    def __init__(self, connect: Callable[[], Coroutine[Any, Any, Stream]]) -> None:
        self._connect = connect
        self._attempt: asyncio.Task[None] | None = None
        self._stream: Stream | None = None
        self._failure: Exception | None = None

    async def _run_attempt(self) -> None:
        try:
            self._stream = await self._connect()
        except Exception as error:  # The reader and the writer raise it.
            self._failure = error

    async def _wait_connected(self) -> Stream:
        if self._failure is None:
            self._attempt = self._attempt or asyncio.create_task(self._run_attempt(), name="connect to a peer")
            await asyncio.wait([self._attempt])
        if self._stream is None:
            raise self._failure or ChannelBroken("the connection attempt was cancelled", sent=False)
        return self._stream

    async def write(self, message: Any) -> None:
        await (self._stream or await self._wait_connected()).write(message)

    def write_now(self, message: Any) -> bool:
        return self._stream is not None and self._stream.write_now(message)

    async def read(self) -> Any | None:
        return await (self._stream or await self._wait_connected()).read()

    def cancel(self) -> None:
        self._failure = ChannelBroken("the stream was cancelled, or its channel was closed", sent=False)
        if self._stream is not None:
            self._stream.cancel()
        elif self._attempt is not None:
            self._attempt.cancel()
