"""One bidirectional gRPC call on an HTTP/2 connection of its own, read and written by the event loop.

grpc.aio passes every read and write through a second thread, which costs more than the Raft messages in them. The
streams between nodes therefore use this module, which interoperates with grpcio in both directions. It implements the
part of HTTP/2 (RFC 9113) that a single call needs. Messages are not compressed, and the call has no deadline.

gRPC prefixes a message with a zero byte and its length, just as `FrameStream` does. That class therefore reassembles
the messages, applies backpressure and checks liveness, and this module adds the HTTP/2 frames around its bytes.
"""

from __future__ import annotations

import asyncio
import base64
import struct
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote, unquote

import hpack
from google.protobuf.message import DecodeError

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import Limits
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.wire.frames import FrameStream
from tenfold.cluster.wire.local import FRAME as MESSAGE_PREFIX
from tenfold.cluster.wire.local import MESSAGE
from tenfold.cluster.wire.services import Method
from tenfold.cluster.wire.status import CODE_KEY, DETAILS_KEY, error_of, to_status

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER = struct.Struct(">IBI")  # the payload's length (24 bits) and the frame's type (8 bits), the flags, the stream
SETTING = struct.Struct(">HI")

# Frame types.
DATA = 0
HEADERS = 1
RST_STREAM = 3
SETTINGS = 4
PING = 6
WINDOW_UPDATE = 8
CONTINUATION = 9

# Flags.
ACK = 0x1
END_STREAM = 0x1
END_HEADERS = 0x4
PADDED = 0x8
PRIORITY = 0x20

# Settings.
HEADER_TABLE_SIZE = 1
MAX_CONCURRENT_STREAMS = 3
INITIAL_WINDOW_SIZE = 4

# Stream identifiers.
CONNECTION = 0
CALL = 1

WITHOUT_RESERVED_BIT = 0x7FFF_FFFF  # a mask for stream identifiers and window increments
PRIORITY_BYTES = 5
PING_BYTES = 8
PAYLOAD_BYTES_MAX = 16 * 1024  # HTTP/2's default, which every peer accepts
HEADER_BLOCK_BYTES_MAX = 16 * 1024
DEFAULT_WINDOW_BYTES = 65535
RECEIVE_WINDOW_BYTES = 1 << 30
"""The window is practically unlimited, because a connection with one call can leave flow control to TCP."""
LINGER_S = 1.0
"""How long a connection outlives its call. Closing it with unread data would reset it, and lose the status."""
CONTENT_TYPE = "application/grpc"


def encode_frame(frame_type: int, flags: int, stream: int, payload: bytes | bytearray = b"") -> bytes:
    return HEADER.pack(len(payload) << 8 | frame_type, flags, stream) + payload


def _window_update(stream: int, increment: int) -> bytes:
    return encode_frame(WINDOW_UPDATE, 0, stream, increment.to_bytes(4))


class Http2Stream(FrameStream):
    """What both ends of the call have in common. A violation of the protocol aborts the connection."""

    def __init__(self, parse: Callable[[bytes], Any], limits: Limits) -> None:
        super().__init__(parse, limits.message_bytes_max, limits.keepalive_ms / 1000)
        self._timer.cancel()  # Liveness checks begin once the TLS handshake has succeeded.
        self._preface_due = b""  # what the peer must still send before its first frame
        self._incomplete_frame = b""
        self._header_block = b""
        self._is_continuation_due = False
        self._has_headers = False  # whether a complete header block has been handled
        self._headers_end_stream = False
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder(HEADER_BLOCK_BYTES_MAX)
        self._unacknowledged_bytes = 0  # received since the last window update
        self._initial_window = DEFAULT_WINDOW_BYTES
        self._connection_window = DEFAULT_WINDOW_BYTES  # This and the next are the bytes that may still be sent.
        self._call_window = DEFAULT_WINDOW_BYTES
        self._unsent = bytearray()  # the bytes of messages that wait for a window update
        self._is_transport_full = False

    def connection_made(self, transport: Any) -> None:
        """Send this end's settings, and start the liveness checks."""
        self._transport = transport
        settings = SETTING.pack(MAX_CONCURRENT_STREAMS, 1) + SETTING.pack(INITIAL_WINDOW_SIZE, RECEIVE_WINDOW_BYTES)
        transport.write(encode_frame(SETTINGS, 0, CONNECTION, settings))
        transport.write(_window_update(CONNECTION, RECEIVE_WINDOW_BYTES - DEFAULT_WINDOW_BYTES))
        self._schedule_liveness_check()

    def abort(self, reason: str) -> None:
        """End the connection at once, and fail pending reads and writes."""
        self._fail(ChannelBroken(reason))
        self._transport.abort()

    # Receiving.

    def data_received(self, data: bytes) -> None:
        """Handle every complete HTTP/2 frame, and keep the rest."""
        if self._failure is not None:
            return
        self._quiet_checks = 0
        try:
            if self._preface_due:
                data = self._strip_preface(data)
            data = self._incomplete_frame + data
            offset = 0
            while len(data) - offset >= HEADER.size and self._failure is None:
                length_and_type, flags, stream = HEADER.unpack_from(data, offset)
                length = length_and_type >> 8
                stream &= WITHOUT_RESERVED_BIT
                if length > PAYLOAD_BYTES_MAX or stream > CALL:
                    raise ValueError(f"a frame of {length} bytes for stream {stream}")
                frame_type = length_and_type & 0xFF
                if self._is_continuation_due != (frame_type == CONTINUATION):
                    raise ValueError("an interrupted header block, or a continuation without one")
                if frame_type == DATA and not (stream == CALL and self._has_headers):
                    raise ValueError("data outside the call")
                end = offset + HEADER.size + length
                if end > len(data):
                    break
                self._handle_http2_frame(frame_type, flags, stream, data[end - length : end])
                offset = end
            self._incomplete_frame = data[offset:]
        except (ValueError, struct.error, hpack.HPACKError, DecodeError) as error:
            self.abort(f"invalid HTTP/2: {error}")

    def _strip_preface(self, data: bytes) -> bytes:
        start = data[: len(self._preface_due)]
        if not self._preface_due.startswith(start):
            raise ValueError("no connection preface")
        self._preface_due = self._preface_due.removeprefix(start)
        return data.removeprefix(start)

    def _handle_http2_frame(self, frame_type: int, flags: int, stream: int, payload: bytes) -> None:
        """Handle one frame. Other types are ignored, including GOAWAY, which lets a running call finish."""
        if frame_type == DATA:
            self._unacknowledged_bytes += len(payload)
            if self._unacknowledged_bytes >= RECEIVE_WINDOW_BYTES // 2:
                increment, self._unacknowledged_bytes = self._unacknowledged_bytes, 0
                self._write_bytes(_window_update(CONNECTION, increment) + _window_update(CALL, increment))
            super().data_received(_strip_padding(payload) if flags & PADDED else payload)
            if flags & END_STREAM:
                self._deliver(None)
        elif frame_type in (HEADERS, CONTINUATION):
            self._collect_headers(frame_type, flags, payload)
        elif frame_type == WINDOW_UPDATE:
            increment = int.from_bytes(payload) & WITHOUT_RESERVED_BIT
            if stream == CONNECTION:
                self._connection_window += increment
            else:
                self._call_window += increment
            self._send_within_window()
        elif frame_type == SETTINGS and not flags & ACK:
            self._apply_settings(payload)
        elif frame_type == PING and not flags & ACK:
            self._write_bytes(encode_frame(PING, ACK, CONNECTION, payload))
        elif frame_type == RST_STREAM:
            self.abort("the peer cancelled the stream")

    def _handle_frame(self, kind: int, body: bytes) -> None:
        """Accept a complete gRPC message. `kind` is its flag for compression."""
        if kind != MESSAGE:
            raise ValueError("a compressed message")
        super()._handle_frame(kind, body)

    def _collect_headers(self, frame_type: int, flags: int, payload: bytes) -> None:
        """Add a fragment to the header block, and decode the block once it is complete."""
        if frame_type == HEADERS:
            self._headers_end_stream = bool(flags & END_STREAM)
            if flags & PADDED:
                payload = _strip_padding(payload)
            if flags & PRIORITY:
                payload = payload[PRIORITY_BYTES:]
        self._header_block += payload
        if len(self._header_block) > HEADER_BLOCK_BYTES_MAX:
            raise ValueError(f"headers of more than {HEADER_BLOCK_BYTES_MAX} bytes")
        self._is_continuation_due = not flags & END_HEADERS
        if flags & END_HEADERS:
            block, self._header_block = self._header_block, b""
            headers = {str(name): str(value) for name, value in self._decoder.decode(block)}
            self._handle_headers(headers, ends_stream=self._headers_end_stream)
            self._has_headers = True

    def _handle_headers(self, headers: Mapping[str, str], *, ends_stream: bool) -> None:
        raise NotImplementedError

    def _apply_settings(self, payload: bytes) -> None:
        for setting, value in SETTING.iter_unpack(payload):
            if setting == INITIAL_WINDOW_SIZE:
                self._call_window += value - self._initial_window
                self._initial_window = value
            elif setting == HEADER_TABLE_SIZE:
                self._encoder.header_table_size = value
        self._write_bytes(encode_frame(SETTINGS, ACK, CONNECTION))
        self._send_within_window()

    # Sending.

    def _write_bytes(self, data: bytes) -> None:
        if not self._transport.is_closing():  # The loop reports a lost connection only in its next iteration.
            self._transport.write(data)

    def _write_headers(self, headers: Mapping[str, str], flags: int = 0) -> None:
        block = self._encoder.encode(list(headers.items()))
        self._write_bytes(encode_frame(HEADERS, END_HEADERS | flags, CALL, block))

    def _write_frame(self, kind: int, body: bytes) -> None:
        """Send a message. For `FrameStream`'s signs of life, send an HTTP/2 ping."""
        if kind != MESSAGE:
            self._write_bytes(encode_frame(PING, 0, CONNECTION, bytes(PING_BYTES)))
            return
        self._unsent += MESSAGE_PREFIX.pack(MESSAGE, len(body))
        self._unsent += body
        self._send_within_window()

    def _send_within_window(self) -> None:
        """Send as many of the unsent bytes as the peer's windows allow. Writers wait while any are left."""
        unsent = self._unsent
        frames = []
        while (size := min(len(unsent), PAYLOAD_BYTES_MAX, self._connection_window, self._call_window)) > 0:
            frames.append(encode_frame(DATA, 0, CALL, unsent[:size]))
            del unsent[:size]
            self._connection_window -= size
            self._call_window -= size
        if frames:
            self._write_bytes(b"".join(frames))
        self._update_writable()

    def pause_writing(self) -> None:
        self._is_transport_full = True
        self._update_writable()

    def resume_writing(self) -> None:
        self._is_transport_full = False
        self._update_writable()

    def _update_writable(self) -> None:
        must_wait = self._unsent or self._is_transport_full
        if must_wait and self._writable is None:
            super().pause_writing()
        elif not must_wait and self._writable is not None:
            super().resume_writing()


def _strip_padding(payload: bytes) -> bytes:
    if not payload or payload[0] >= len(payload):
        raise ValueError("more padding than payload")
    return payload[1 : len(payload) - payload[0]]


class Http2ClientStream(Http2Stream):
    """The caller's end of a call of `method` at `address`. It implements `ports.Stream`."""

    def __init__(self, method: Method, address: str, limits: Limits) -> None:
        super().__init__(method.reply.FromString, limits)
        self._method = method
        self._address = address

    def connection_made(self, transport: Any) -> None:
        """Start the call, without waiting for the server's settings."""
        transport.write(PREFACE)
        super().connection_made(transport)
        self._write_headers(
            {
                ":method": "POST",
                ":scheme": "https" if transport.get_extra_info("ssl_object") else "http",
                ":path": self._method.path,
                ":authority": self._address,
                "content-type": CONTENT_TYPE,
                "te": "trailers",
            }
        )

    def _handle_headers(self, headers: Mapping[str, str], *, ends_stream: bool) -> None:
        """End the call if these are the trailers, which hold its status."""
        if not ends_stream:
            return
        status = headers.get("grpc-status")
        message = unquote(headers.get("grpc-message", ""))
        if status == "0":
            if self._buffered_bytes:
                raise ValueError("the stream ends within a message")
            self._deliver(None)
        elif CODE_KEY in headers:
            details = base64.b64decode(headers.get(DETAILS_KEY, "") + "==")  # gRPC may omit the padding.
            self._deliver(error_of(headers[CODE_KEY], message, details))
        self.abort(f"the stream has ended with gRPC status {status} {message}".rstrip())

    def _on_read_after_failure(self, failure: ChannelBroken) -> None:
        """Raise the failure, because the caller must not take a broken stream for a complete one."""
        raise failure

    def cancel(self) -> None:
        self.abort("the stream was cancelled, or its channel was closed")


class Http2ServerStream(Http2Stream):
    """The server's end of a call of `method`. It implements `context.ServerStream`.

    `on_connected` is called with the stream and its transport before anything is read.
    """

    def __init__(self, method: Method, limits: Limits, on_connected: Callable[[Http2ServerStream, Any], None]) -> None:
        super().__init__(method.request.FromString, limits)
        self._method = method
        self._on_connected = on_connected
        self._preface_due = PREFACE
        self._has_begun = False

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self._on_connected(self, transport)

    def _handle_headers(self, headers: Mapping[str, str], *, ends_stream: bool) -> None:
        """Answer the request's headers. A call of another method is refused."""
        if self._has_begun:
            raise ValueError("a request with trailers")
        self._has_begun = True
        self._write_headers({":status": "200", "content-type": CONTENT_TYPE})
        if headers.get(":path") != self._method.path:
            self._end_with_error(TenfoldError(Code.UNKNOWN_CAPABILITY, f"this port serves only {self._method.path}"))
        elif ends_stream:
            self._deliver(None)

    async def refuse(self, error: TenfoldError) -> None:
        self._end_with_error(error)

    def _end_with_error(self, error: TenfoldError) -> None:
        status, message, metadata = to_status(error)
        status_number, _ = status.value
        trailers = {"grpc-status": str(status_number), "grpc-message": quote(message)}
        for key, value in metadata:
            trailers[key] = value if isinstance(value, str) else base64.b64encode(value).decode()
        self._end(trailers)

    def close(self) -> None:
        """End the call with the status OK, unless it has already ended."""
        self._end({"grpc-status": "0"})

    def _end(self, trailers: Mapping[str, str]) -> None:
        """Send the status if the call has begun, and close the connection unless the caller does so first."""
        if self._failure is None:
            if self._has_begun:
                self._write_headers(trailers, END_STREAM)
            self._fail(ChannelBroken("the stream has ended"))
            asyncio.get_running_loop().call_later(LINGER_S, self._transport.abort)

    def remaining_s(self) -> None:
        return None
