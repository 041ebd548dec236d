"""Which requests to the Kubernetes API are retried, and when. The server is a mock, and waits are only recorded."""

import asyncio
import time
from email.utils import formatdate
from types import SimpleNamespace

import pytest

from tenfold.cluster.remote import kubernetes_api
from tenfold.cluster.remote.kubernetes_api import KubernetesApi, KubernetesError
from tenfold.cluster.security.certificates import create_authority
from tests.cluster.remote.mock_kubernetes import Failure, MockKubernetes

POD = "tenfold-1"


@pytest.fixture
def server(tmp_path, monkeypatch):
    with MockKubernetes(tmp_path) as server:
        server.create_pod(POD, "127.0.0.11")
        for name, value in server.variables.items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture(autouse=True)
def waits(monkeypatch):
    """The client's pauses. They advance its clock, and call `on_wait`."""
    waits = SimpleNamespace(seconds=[], on_wait=lambda: None)

    async def sleep(seconds):
        waits.seconds.append(seconds)
        waits.on_wait()

    loop = SimpleNamespace(time=lambda: sum(waits.seconds))
    replacement = SimpleNamespace(sleep=sleep, to_thread=asyncio.to_thread, get_running_loop=lambda: loop)
    monkeypatch.setattr(kubernetes_api, "asyncio", replacement)
    return waits


@pytest.mark.parametrize(
    ("failures", "expected_s"),
    [
        ([Failure(429, b"Too many requests, please try again later.\n", "3")], [3]),
        ([Failure(503, retry_after="2"), Failure(429, retry_after="0")], [2, 0.5]),
        ([Failure(500, b'{"kind": "Status", "details": {"retryAfterSeconds": 5}}')], [5]),
        ([Failure(429, retry_after="soon"), Failure(429, retry_after="-1")], [0.25, 0.5]),
        ([Failure(500), Failure(502), Failure(504), Failure(0)], [0.25, 0.5, 1, 2]),
    ],
)
async def test_a_transient_failure_is_retried_with_backoff_and_not_before_retry_after(
    server, waits, failures, expected_s
):
    server.failures = list(failures)
    waits.on_wait = server.rotate_token
    assert (await KubernetesApi().get_pod(POD)).metadata.name == POD
    assert waits.seconds == expected_s


async def test_retry_after_may_be_a_date(server, waits):
    server.failures = [Failure(503, retry_after=formatdate(time.time() + 25, usegmt=True))]
    await KubernetesApi().get_pod(POD)
    assert 5 < sum(waits.seconds) <= 25


@pytest.mark.parametrize(
    ("failure", "attempts"),
    [(Failure(503), 11), (Failure(0), 11), (Failure(429, retry_after="12"), 3), (Failure(429, retry_after="3600"), 1)],
)
async def test_retries_are_limited_in_number_and_in_time(server, failure, attempts):
    server.failures = [failure] * 20
    with pytest.raises(KubernetesError, match=f"gave up after attempt {attempts}"):
        await KubernetesApi().get_pod(POD)
    assert server.requests == attempts


@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (Failure(400, b"a plain\n\x1breason \xff\n"), "a plain reason \ufffd"),
        (Failure(401), "Unauthorized"),
        (Failure(404, b'{"message": "no such pod", "details": null}', "1"), "no such pod"),
        (Failure(409, b"[]"), "[]"),
        (Failure(307, b"x" * 1000), "x" * 300),
        (Failure(501, b"{}"), "Not Implemented"),
    ],
)
async def test_a_lasting_refusal_is_reported_at_once_with_its_reason(server, failure, reason):
    server.failures = [failure]
    with pytest.raises(KubernetesError) as raised:
        await KubernetesApi().get_pod(POD)
    assert (str(raised.value), server.requests) == (f"the API server answered {failure.status}: {reason}", 1)


async def test_an_untrusted_server_is_not_tried_again(server, waits):
    (server.account / "ca.crt").write_bytes(create_authority("another").certificate)
    with pytest.raises(KubernetesError, match="verify failed"):
        await KubernetesApi().get_pod(POD)
    assert not waits.seconds


@pytest.mark.parametrize("status", [0, 504])
async def test_a_repeated_deletion_spares_the_pods_successor(server, waits, status):
    api = KubernetesApi()
    pod = await api.get_pod(POD)
    server.failures = [Failure(status, is_applied=True)]
    waits.on_wait = lambda: server.create_pod(POD, "127.0.0.12")
    with pytest.raises(KubernetesError, match="answered 409"):
        await api.delete_pod(pod)
    assert server.deletions == [(POD, 1)]
