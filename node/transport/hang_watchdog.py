"""A thread that ends a node's connections while its disk blocks the event loop.

Fast syncs run on the event loop, and so do all writes to the log. If one of them hangs, the node cannot withdraw as
node/placement/health.py describes. Its peers notice the silence, and it accepts nothing on the shared ports. Its
clients would wait forever, however, because gRPC's own threads keep answering their keepalive pings.

The watchdog therefore shuts down the connections that the node has accepted. It also takes a name that
`tenfold status` looks for, since it can neither answer a call nor write a file.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Callable, Collection
from contextlib import ExitStack, suppress
from pathlib import Path

from tenfold.cluster.local.hanging_disk import HANGING_THREAD_NAME

POLL_S = 0.5
RPC_POLLS = 4
"""After this many polls without progress, RPC connections end. Clients give a paused node about as long, and retry."""
PROTOCOL_POLLS = 10
"""Those of other protocols end later, because their clients may report an error, and all nodes may share the disk."""
THREAD_NAME = "hang-watchdog"


class HangWatchdog:
    """Watches one event loop.

    `progress` returns a value that changes for as long as the loop runs, or None unless the node waits for its disk.
    `has_peers` says whether clients have another node to go to. Both are called from the thread.
    """

    def __init__(self, progress: Callable[[], object], has_peers: Callable[[], bool], rpc_port: int) -> None:
        self._progress = progress
        self._has_peers = has_peers
        self._rpc_port = rpc_port
        self._last_progress: object = None
        self._blocked_polls = 0  # Polls are counted instead of time, so that a pause of the process is no hang.

    def start(self) -> None:
        threading.Thread(target=self._run, name=THREAD_NAME, daemon=True).start()

    def _run(self) -> None:
        while True:
            time.sleep(POLL_S)
            with suppress(OSError):  # The process may be out of file descriptors. The next poll tries again.
                self.poll()

    def poll(self) -> None:
        """Check the loop once. Connections are ended at every poll, because gRPC keeps accepting new ones."""
        progress = self._progress()
        was_hanging = self._blocked_polls >= RPC_POLLS
        is_blocked = progress is not None and progress == self._last_progress
        self._blocked_polls = self._blocked_polls + 1 if is_blocked else 0
        self._last_progress = progress
        is_hanging = self._blocked_polls >= RPC_POLLS
        if is_hanging != was_hanging:
            Path("/proc/thread-self/comm").write_text(HANGING_THREAD_NAME if is_hanging else THREAD_NAME)
        if is_hanging and self._has_peers():
            end_accepted_connections(None if self._blocked_polls >= PROTOCOL_POLLS else [self._rpc_port])


def end_accepted_connections(ports: Collection[int] | None) -> None:
    """Shut down this process's TCP connections at `ports`, or at all ports on which it listens if that is None.

    Their owners keep the descriptors, and see the same as if the clients had disconnected.
    """
    listening: set[int] = set()
    connected: list[int] = []
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with ExitStack() as stack, suppress(OSError):
            sock = _borrow_tcp_socket(descriptor, stack)
            if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                listening.add(sock.getsockname()[1])
            else:
                connected.append(descriptor)
    for descriptor in connected:
        with ExitStack() as stack, suppress(OSError):
            sock = _borrow_tcp_socket(descriptor, stack)
            is_listener = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)  # The number may have been reused.
            if not is_listener and sock.getsockname()[1] in (listening if ports is None else ports):
                sock.shutdown(socket.SHUT_RDWR)


def _borrow_tcp_socket(descriptor: int, stack: ExitStack) -> socket.socket:
    """Return a duplicate of a TCP socket, which `stack` closes. Raises OSError for any other descriptor."""
    # Closing the duplicate of a file would release the process's record locks on it, and might wait for the disk.
    if not str(Path(f"/proc/self/fd/{descriptor}").readlink()).startswith("socket:"):
        raise OSError("not a socket")
    duplicate = os.dup(descriptor)
    stack.callback(os.close, duplicate)
    sock = socket.socket(fileno=duplicate)
    stack.callback(sock.detach)
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        raise OSError("not a TCP socket")
    return sock
