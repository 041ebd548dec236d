"""`--aws-fallback`: which requests reach the emulator, and what they look like there and in the trace."""

import asyncio
import subprocess
from contextlib import closing

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tenfold import InvalidArgument, LocalCluster, SyncClient, SyncLocalCluster
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.local.aws_fallback import parse_aws_fallback, reset_fallback
from tenfold.cluster.protocols import USER
from tenfold.extensions.explorer.explore.command.session import ExploreOptions, build_explored_experiment
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tenfold.node.faults.hook import RequestHook
from tests.extensions.aws.protocols.emulator import running_emulator
from tests.extensions.aws.protocols.local_endpoint import SECRET, running_endpoint
from tests.process.command import TENFOLD
from tests.process.gates import open_gate

FUNCTION = "arn:aws:lambda:us-east-1:000000000000:function:resize"


@pytest.fixture
def emulator():
    with running_emulator() as emulator:
        yield emulator


@pytest.fixture(scope="module")
def session():
    return boto3.Session(region_name="us-east-1")


@pytest.fixture
def call(session):
    def call(address, service, operation, login=(USER, SECRET), **parameters):
        options = {"aws_access_key_id": login[0], "aws_secret_access_key": login[1], "endpoint_url": address}
        with closing(session.client(service, config=Config(retries={"total_max_attempts": 1}), **options)) as client:
            return getattr(client, operation)(**parameters)

    return lambda *arguments, **parameters: asyncio.to_thread(call, *arguments, **parameters)


@pytest.mark.parametrize(
    "url",
    [
        *(
            "http://192.0.2.1",
            "http://emulator.test",
            "http://0.0.0.0:1",
            "http://127.0.0.1.test",
            "http://a.localhost",
        ),
        *(
            "http://127.0.0.1@emulator.test",
            "http://emulator.test\\@127.0.0.1",
            "http://[::1",
            "http://127.0.0.1:99999",
        ),
        *("https://127.0.0.1", "127.0.0.1:5000", "http://127.0.0.1/moto", "http://127.0.0.1?a"),
    ],
)
def test_only_an_http_url_on_loopback_is_accepted(url):
    with pytest.raises(InvalidArgument, match=r"aws_fallback: .* on loopback"):
        LocalCluster(aws_fallback=url)


def test_an_experiment_keeps_the_url_and_refuses_to_share_the_emulator(tmp_path):
    assert parse_aws_fallback("HTTP://[::1]/") == "http://[::1]:80"
    path = tmp_path / "finding.yaml"
    path.write_text(
        format_experiment(build_experiment(Options(["true"], aws_fallback="http://localhost:5"), None), tmp_path)
    )
    assert build_experiment(Options([str(path)]), None).aws_fallback == "http://localhost:5"
    with pytest.raises(InvalidArgument, match="jobs: must be 1 with --aws-fallback"):
        build_explored_experiment(ExploreOptions(Options([str(path)]), jobs=2))


async def test_a_request_waits_for_the_end_of_a_reset(emulator, call):
    class StandingBarrier:
        is_asked = asyncio.Event()
        ended = asyncio.get_running_loop().create_future()

        @property
        def lifted(self):
            self.is_asked.set()
            return None if self.ended.done() else self.ended

    barrier = StandingBarrier()
    async with running_endpoint(SECRET, barrier=barrier, aws_fallback=emulator.url) as address:
        request = asyncio.create_task(call(address, "secretsmanager", "list_secrets"))
        await asyncio.wait_for(barrier.is_asked.wait(), 30)
        done, _ = await asyncio.wait([request], timeout=0.1)
        assert not done and not emulator.requests
        barrier.ended.set_result(None)
        await request
    assert len(emulator.requests) == 1


async def test_only_signed_requests_for_other_services_are_forwarded(emulator, call):
    async with running_endpoint(SECRET, aws_fallback=emulator.url) as address:
        emulator.reply = 200, b'{"SecretString": "hunter"}'
        assert (await call(address, "secretsmanager", "get_secret_value", SecretId="db"))["SecretString"] == "hunter"
        await call(address, "lambda", "invoke", FunctionName=FUNCTION, Payload=b"[1]")
        emulator.reply = 302, b"{}"
        with pytest.raises(ClientError, match="302"):
            await call(address, "secretsmanager", "list_secrets")
        with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
            await call(address, "secretsmanager", "list_secrets", login=(USER, "wrong"))
        with pytest.raises(ClientError, match="does not serve the AWS service 'kinesis'"):  # It is only disabled.
            await call(address, "kinesis", "list_streams")
    (_, headers, body), (path, _, payload), _ = emulator.requests
    assert (headers["X-Amz-Target"], body) == ("secretsmanager.GetSecretValue", b'{"SecretId": "db"}')
    assert "/us-east-1/secretsmanager/" in headers["Authorization"] and headers["Authorization"].endswith("0" * 64)
    assert (path, payload) == (f"/2015-03-31/functions/{FUNCTION.replace(':', '%3A')}/invocations", b"[1]")
    async with running_endpoint(SECRET, aws_fallback=emulator.url) as address:
        emulator.shutdown()
        emulator.server_close()
        with pytest.raises(ClientError, match=f"The AWS fallback at {emulator.url} has not answered"):
            await call(address, "secretsmanager", "list_secrets")


@pytest.mark.parametrize(
    ("service", "operation", "code"),
    [
        ("secretsmanager", "list_secrets", "ThrottlingException"),
        ("lambda", "list_functions", "TooManyRequestsException"),
        ("ses", "list_identities", "Throttling"),
        ("route53", "list_hosted_zones", "Throttling"),
    ],
)
async def test_an_injected_error_has_the_format_of_its_service(emulator, call, service, operation, code):
    hook = RequestHook("aws-fallback")
    hook.table.add(Rule("throttle", id="1", protocol="aws-fallback", op="Read", resource=service))
    async with running_endpoint(SECRET, hook=lambda _: hook, aws_fallback=emulator.url) as address:
        with pytest.raises(ClientError, match=rf"\({code}\).*injected"):
            await call(address, service, operation)
    assert emulator.requests == []


async def test_only_motos_server_counts_as_reset(emulator):
    assert await reset_fallback(emulator.url)
    emulator.reset_reply = 200, b"<html>"
    assert not await reset_fallback(emulator.url)


@pytest.mark.long
async def test_a_cluster_gates_authorizes_and_resets_the_fallback(emulator, call):
    with SyncLocalCluster(1, shards=1, aws_fallback=emulator.url) as cluster, SyncClient(cluster.addresses) as owner:
        address, login = cluster.env()["AWS_ENDPOINT_URL"], (USER, cluster.env()["AWS_SECRET_ACCESS_KEY"])
        async with open_gate(cluster.addresses["n1"]) as gate:
            await call(address, "ssm", "put_parameter", login, Name="/db", Value="hunter")
        (request,) = gate.requests
        assert (request.summary, request.is_write) == ("Write ssm.PutParameter Name=/db", True)
        assert {"lose-reply", "error", "throttle"} <= {fault.kind for fault in request.faults}
        with pytest.raises(ClientError, match="AccessDeniedException"):
            await call(
                address, "ssm", "get_parameter", ("app", owner.access.create("app", "write:all").secret), Name="/db"
            )
        cluster.reset()
        assert [path for path, _, _ in emulator.requests] == ["/", "/moto-api/reset"]
        emulator.reset_reply = 404, b""
        command = [*TENFOLD, "reset", "--yes", "--dir", cluster.layout.root]
        reset = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=True)
        assert "cannot empty it" in reset.stderr
