"""Notice when a client is about to write to a connection, and remember who did so at which time.

A client waits for the reply to a request before it sends the next. The sender of a request is therefore the last one
who wrote to its connection before it arrived:

    time     10.001          10.002           10.004          10.005
    pytest   wallet.py:20                     wallet.py:21
    node                     GET arrives                      SET arrives, and so is from wallet.py:21

Both processes read CLOCK_MONOTONIC with `clock_gettime`, which the libraries that freeze time leave alone.
"""

from __future__ import annotations

import _socket
import socket
import sys
from bisect import bisect_right
from collections.abc import Callable
from time import CLOCK_MONOTONIC, clock_gettime
from typing import Any

import pytest

from .adapters.psycopg2_calls import Listener, WatchedCalls
from .messages import Origin


class WriteLog:
    """The writers of each local port. None stands for an unknown one."""

    def __init__(self) -> None:
        self._times_s: dict[int, list[float]] = {}
        self._origins: dict[int, list[Origin | None]] = {}

    def add(self, port: int, origin: Origin | None) -> None:
        if origin != self.latest(port):  # A loop thus takes no memory.
            self._origins.setdefault(port, []).append(origin)
            self._times_s.setdefault(port, []).append(clock_gettime(CLOCK_MONOTONIC))

    def latest(self, port: int) -> Origin | None:
        origins = self._origins.get(port)
        return origins[-1] if origins else None

    def at(self, port: int, time_s: float) -> Origin | None:
        earlier_count = bisect_right(self._times_s.get(port, ()), time_s)
        return self._origins[port][earlier_count - 1] if earlier_count else None


def watch_writes(patch: pytest.MonkeyPatch, listener: Listener) -> None:
    """Call `listener` before each write of a Python socket, of psycopg and of psycopg2, until `patch` is undone."""
    for name in ("send", "sendall", "sendmsg"):
        patch.setattr(socket.socket, name, _announcing(getattr(socket.socket, name), socket.socket.fileno, listener))
    if psycopg := sys.modules.get("psycopg"):
        for connection_class in (psycopg.Connection, psycopg.AsyncConnection):  # `wait` drives every exchange.
            patch.setattr(connection_class, "wait", _announcing(connection_class.wait, _psycopg_descriptor, listener))
    patch.setattr(WatchedCalls, "listener", listener)


def _announcing(
    method: Callable[..., Any], descriptor_of: Callable[[Any], int], listener: Listener
) -> Callable[..., Any]:
    def announce_and_call(connection: Any, *arguments: Any, **keywords: Any) -> Any:
        listener(descriptor_of(connection), sys._getframe(1))
        return method(connection, *arguments, **keywords)

    return announce_and_call


def _psycopg_descriptor(connection: Any) -> int:
    return -1 if connection.closed else int(connection.pgconn.socket)


def local_port(descriptor: int) -> int | None:
    """Return the port of a socket, or None if it has none or is closed."""
    try:
        # With this flag, Python leaves the descriptor as it is. Otherwise a default timeout would make it non-blocking.
        borrowed = _socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK, fileno=descriptor)
    except (OSError, ValueError):
        return None
    try:
        return int(borrowed.getsockname()[1]) if borrowed.family in (socket.AF_INET, socket.AF_INET6) else None
    except OSError:
        return None
    finally:
        borrowed.detach()
