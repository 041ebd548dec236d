"""A client that sends single frames, so that tests see the exact order of replies and events."""

import itertools
import socket
import struct

from kazoo.protocol.serialization import Connect, write_buffer

from tenfold.cluster.security.addresses import split_address
from tenfold.extensions.zookeeper.engine.model import Op

TIMEOUT_S = 60
OPEN = [(31, "world", "anyone")]


def encode(*fields):
    """Encode in Jute. A list is a vector, a tuple is a record, and a bytearray is already encoded."""
    return b"".join(map(_encode_field, fields))


def _encode_field(field):
    match field:
        case bool() | int():
            return struct.pack(">?" if isinstance(field, bool) else ">i", field)
        case list():
            return encode(len(field), *field)
        case tuple():
            return encode(*field)
        case bytearray():
            return bytes(field)
    return write_buffer(field.encode() if isinstance(field, str) else field)


def create(path, mode=0, data=b""):
    return Op.CREATE, path, data, OPEN, mode


def multi(*parts, opcode=Op.MULTI):
    return opcode, *((part[0], False, -1, *part[1:]) for part in parts), (-1, True, -1)


def set_watches(zxid, *lists):
    return Op.SET_WATCHES if len(lists) == 3 else Op.SET_WATCHES2, bytearray(zxid.to_bytes(8)), *lists


class FrameClient:
    """`events` has the pairs of type and path that have arrived before the last reply."""

    def __init__(self, address, session=0, password=bytes(16), timeout_ms=40_000, zxid=0):
        self.socket = socket.create_connection(split_address(address), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self.socket.makefile("rb")
        self._xids = itertools.count(1)
        self.events = []
        self.zxid = zxid
        try:
            self.socket.sendall(encode(bytes(Connect(0, zxid, timeout_ms, session, password, False).serialize())))
            reply, _ = Connect.deserialize(self.read_frame(), 0)
        except OSError:
            self.close()
            raise
        self.session, self.password, self.timeout_ms = reply.session_id, reply.passwd, reply.time_out

    def close(self):
        self._input.close()
        self.socket.close()

    def read_frame(self):
        if not (prefix := self._input.read(4)):
            raise ConnectionError("closed by the server")
        return self._input.read(int.from_bytes(prefix))

    def send(self, *requests):
        self.socket.sendall(encode(*(encode(next(self._xids), *request) for request in requests)))

    def next_event(self):
        return self._parse_event(self.read_frame())

    def _parse_event(self, frame):
        xid, _, _, event, state, _ = struct.unpack_from(">iqiiii", frame)
        assert (xid, state) == (-1, 3)
        return event, frame[28:].decode()

    def receive(self):
        """Return the error and the body of the next reply."""
        while (frame := self.read_frame()).startswith(encode(-1)):
            self.events.append(self._parse_event(frame))
        _, zxid, error = struct.unpack_from(">iqi", frame)
        self.zxid = max(self.zxid, zxid)
        return error, frame[16:]

    def call(self, *request):
        self.send(request)
        return self.receive()

    def take_events(self):
        events, self.events = self.events, []
        return events
