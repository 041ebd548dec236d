"""Who may use the endpoint without a token."""

import os
import socket
from types import SimpleNamespace

import aiohttp
import pytest

from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.security import local_user
from tenfold.extensions.gcs.protocols.gcs.endpoint import GcsEndpoint
from tenfold.node.faults.hook import RequestHook
from tenfold.node.protocols.http.server import serve


class NoBuckets:
    async def bucket_rows(self):
        return []


@pytest.mark.parametrize(
    ("secret", "is_own_user", "headers", "status"),
    [
        ("secret", True, {}, 200),
        ("secret", False, {}, 401),
        ("secret", False, {"Authorization": "Bearer secret"}, 200),
        ("secret", True, {"X-Forwarded-For": "127.0.0.1"}, 401),
        ("secret", True, {"Origin": "http://localhost:3000"}, 403),
        ("secret", True, {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}, 403),
        ("secret", True, {"Host": "other.invalid"}, 403),
        ("", False, {}, 200),
        ("", True, {"Origin": "http://localhost:3000"}, 403),
    ],
)
async def test_only_programs_of_the_own_user_are_anonymous(monkeypatch, secret, is_own_user, headers, status):
    if not is_own_user:
        monkeypatch.setattr(local_user, "os", SimpleNamespace(geteuid=lambda: os.geteuid() + 1))
    listener = socket.create_server(("127.0.0.1", 0))
    url = f"http://127.0.0.1:{listener.getsockname()[1]}/storage/v1/b"
    stop = await serve(GcsEndpoint(NoBuckets(), ProtocolSettings(secret=secret), RequestHook("gcs")), [listener])
    try:
        async with aiohttp.request("GET", url, headers=headers) as response:
            assert response.status == status
    finally:
        await stop()
