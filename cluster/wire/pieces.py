"""Splits the body of a large call or reply, so that a slow link can be told from a node that hangs.

gRPC shows nothing of a message until all of it has arrived. A large body therefore travels in *pieces*, of which the
last is an ordinary frame. Each direction of a stream carries one such body at a time, and small frames pass in between.

While a request arrives, the node sends *receipts* that count its pieces. They also keep the client's gRPC from sending
a keepalive ping, which it does only after silence, and which would time out behind the request.
"""

from __future__ import annotations

from collections.abc import Iterator

from tenfold.cluster.errors import invalid
from tenfold.proto.gen.node_pb2 import CallFrame

PIECE_BYTES = 32 * 1024
"""At 128 kbit/s, a piece still arrives within the timeout of an attempt. Smaller ones would cost more CPU.

Pieces cannot grow when writes are fast, because buffers accept them at once even on a slow link.
"""
RECEIPT_INTERVAL_S = 0.25


def split_frame(frame: CallFrame) -> Iterator[CallFrame]:
    """Yield the frames that carry `frame`, which is changed into the last one. The first is empty, to arrive early."""
    body = frame.body
    last_offset = max(0, len(body) - 1) // PIECE_BYTES * PIECE_BYTES
    yield CallFrame(number=frame.number, is_piece=True)
    for offset in range(0, last_offset, PIECE_BYTES):
        yield CallFrame(number=frame.number, is_piece=True, body=body[offset : offset + PIECE_BYTES])
    frame.body = body[last_offset:]
    yield frame


class PartialBody:
    """The pieces that have arrived for the call `number`, which is None while no body is incomplete."""

    def __init__(self, bytes_max: int) -> None:
        self.number: int | None = None
        self._bytes_max = bytes_max
        self._body = bytearray()

    def add(self, frame: CallFrame) -> None:
        """Keep a piece. One of another call shows that the earlier was cancelled. Raises InvalidArgument."""
        if frame.number != self.number:
            self.number = frame.number
            self._body.clear()
        self._body += frame.body
        if len(self._body) > self._bytes_max:
            raise invalid("message", f"{len(self._body)} bytes or more, at most {self._bytes_max}")

    def complete(self, last: CallFrame) -> None:
        """Put the whole body into its last frame."""
        self.add(last)
        last.body = bytes(self._body)
        self.number = None
        self._body.clear()
