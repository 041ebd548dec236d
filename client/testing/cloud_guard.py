"""Keeps a test that uses the cluster away from the real AWS and Cloud Storage.

A client that was created before the test, for example on import, has not seen the cluster's variables. It has the
SDK's default endpoint and the user's own credentials. pytest knows which tests use the cluster only after it has
imported them, so the guard stops the client's requests instead.

It listens to Python's audit events, so mocks keep working, and a library that opens its sockets in C is not seen.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

CLOUD_DOMAINS = (
    "amazonaws.com",
    "amazonaws.com.cn",
    "amazonaws.eu",
    "api.aws",
    "api.amazonwebservices.com.cn",
    "api.amazonwebservices.eu",
    "storage.googleapis.com",
)


def is_cloud_host(host: str) -> bool:
    """Return whether a host name belongs to a public region of AWS, or to Cloud Storage."""
    name = f".{host.lower().removesuffix('.')}"
    return any(name.endswith(f".{domain}") for domain in CLOUD_DOMAINS)


class CloudGuard:
    """Fails the current test at a request to a cloud host. An audit hook cannot be removed, so create only one."""

    def __init__(self) -> None:
        self._open_blocks = 0
        sys.addaudithook(self._on_audit_event)

    @contextmanager
    def active(self) -> Iterator[None]:
        """Guard all threads during the block. Blocks may overlap."""
        self._open_blocks += 1
        try:
            yield
        finally:
            self._open_blocks -= 1

    def _on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if not self._open_blocks:
            return
        if event == "socket.getaddrinfo":
            host = arguments[0]
        elif event == "http.client.send":  # A connection that is open already, or leads to a proxy, needs no lookup.
            host = arguments[0]._tunnel_host or arguments[0].host
        else:
            return
        if isinstance(host, str) and is_cloud_host(host):
            # This raises a BaseException, which neither the SDK's retries nor the program's handlers catch.
            pytest.fail(
                f"Tenfold stopped a request to {host}, which is the real service and not the test's cluster. "
                "Create the client in the test, or in a fixture that depends on `tenfold`, and not on import."
            )
