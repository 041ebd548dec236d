"""Refuse connections to other hosts while a request of another test runs.

Its own test may have kept it off the network in a way that `replacements.py` does not see, such as a setting. This
covers Python's sockets. Only `--isolate` also covers a library that opens its own, as pycurl and uvloop do.
"""

from __future__ import annotations

import errno
import ipaddress
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

REFUSAL = "Tenfold lets the request of another test reach only this host"


@contextmanager
def loopback_only() -> Iterator[None]:
    original = socket.socket.connect

    def connect(connection: socket.socket, address: Any) -> None:
        if connection.family in (socket.AF_INET, socket.AF_INET6) and not _is_loopback(str(address[0])):
            raise ConnectionRefusedError(errno.ECONNREFUSED, REFUSAL)
        original(connection, address)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket.socket, "connect", connect)
        yield


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
