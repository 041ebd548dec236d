"""Keeps the owner of a loopback connection known after its client has closed it.

A client that expects no reply can connect, send and close before the server has accepted the connection. The kernel
forgets who owned the client's socket as soon as the FIN is acknowledged. A socket filter on the listener therefore
drops every FIN, so the client's socket stays in FIN_WAIT1 and sends it again. An accepted socket inherits the filter,
and the server removes it once it has looked up the owner.

Linux before 6.17 reports root for a closed socket in any state. There, nothing is filtered and such a client is
not recognised. A local cluster then gives its owner's clients a Unix socket, whose peer stays known.
"""

import asyncio
import os
import re
import socket
import struct
from array import array
from contextlib import suppress
from functools import cache
from pathlib import Path

from tenfold.cluster.security.local_user import is_own_unix_peer, is_own_user, user_of_closing_peer

LINUX_RELEASE_MIN = (6, 17)
PROBE_UID = 1
"""Any user but root."""
UNIX_PATH_BYTES_MAX = 107

# From <asm-generic/socket.h> and <linux/filter.h>.
SO_ATTACH_FILTER = 26
SO_DETACH_FILTER = 27
INSTRUCTION = struct.Struct("=HBBI")  # opcode, jump if true, jump if false, operand
PROGRAM = struct.Struct("@HP")  # the number of instructions, and their address
LOAD_BYTE = 0x30
JUMP_IF_BITS_SET = 0x45
KEEP_BYTES = 0x06
TCP_FLAGS_OFFSET = 13
FIN = 0x01
DROP_FIN = (
    INSTRUCTION.pack(LOAD_BYTE, 0, 0, TCP_FLAGS_OFFSET),
    INSTRUCTION.pack(JUMP_IF_BITS_SET, 0, 1, FIN),  # Without FIN, skip the next instruction.
    INSTRUCTION.pack(KEEP_BYTES, 0, 0, 0),  # Drop the segment.
    INSTRUCTION.pack(KEEP_BYTES, 0, 0, 0xFFFF_FFFF),  # Keep all of it.
)
"""A classic BPF program, which sees each segment from its TCP header on."""


def delay_closes(listener: socket.socket) -> None:
    """Keep the connections of a listener from closing until `identify_client` is called, if that helps on this kernel.

    The server must call `identify_client` for every connection, or it never sees the end of the client's input.
    """
    if kernel_keeps_owner():
        _attach_filter(listener)


class IdentifiedProtocol(asyncio.Protocol):
    """A protocol whose server may identify the client before `connection_made`, which a TLS handshake delays."""

    is_owner: bool | None = None
    """The result of `identify_client`, if the server has called it."""


def identify_client(transport: asyncio.BaseTransport) -> bool:
    """Return whether a connection was opened by this process's user, and let it close from now on."""
    connection = transport.get_extra_info("socket")
    if connection is not None and connection.family == socket.AF_UNIX:
        return is_own_unix_peer(connection)
    peername = transport.get_extra_info("peername") or ()
    sockname = transport.get_extra_info("sockname") or ()
    is_owner = is_own_user(peername, sockname) or (
        kernel_keeps_owner() and user_of_closing_peer(peername, sockname) == os.geteuid()
    )
    if connection is not None:
        with suppress(OSError):  # It has no filter.
            connection.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
    return is_owner


def unix_socket_path(cluster_directory: Path, protocol: str) -> Path | None:
    """Return the Unix socket for a protocol's clients that close at once, or None if TCP is used.

    That is so if this kernel keeps the owner of a TCP socket, or if the path would be too long.
    """
    path = cluster_directory.resolve() / f"{protocol}.sock"
    return None if kernel_keeps_owner() or len(bytes(path)) > UNIX_PATH_BYTES_MAX else path


@cache
def kernel_keeps_owner() -> bool:
    """Return whether the kernel reports the true owner of a closed socket in FIN_WAIT1.

    If it did not, a server that runs as root would take every closed client for its own. So the kernel's version alone
    is not trusted: this closes a socket that does not belong to root, and asks the kernel for its owner.
    """
    release = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))  # major and minor version
    if release < LINUX_RELEASE_MIN:
        return False
    uid = os.geteuid() or PROBE_UID
    try:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            _attach_filter(listener)
            with socket.create_connection(listener.getsockname(), timeout=1) as client:
                os.fchown(client.fileno(), uid, -1)
                peername = client.getsockname()
            return user_of_closing_peer(peername, listener.getsockname()) == uid
    except OSError:
        return False


def _attach_filter(listener: socket.socket) -> None:
    """Attach DROP_FIN to a listener. The kernel takes the program by its address in memory, and copies it."""
    instructions = array("B", b"".join(DROP_FIN))
    address, _ = instructions.buffer_info()
    listener.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, PROGRAM.pack(len(DROP_FIN), address))
