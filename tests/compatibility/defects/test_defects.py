"""`--against` confirms the defects of this folder, and a finding for each kind of AWS request."""

import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from tenfold.cluster.local.free_ports import free_ports
from tenfold.extensions.explorer.runtime.commands import search_path
from tests.process.command import wait_until

pytestmark = pytest.mark.compatibility

HERE = Path(__file__).parent
REDIS_DEFECTS = (
    "transaction",
    "redis_py_lock",
    "python_redis_lock",
    "walrus_lock",
    "cache_add",
    "queue_compact",
    "unique_job",
)
COUNTER = """
import sys, boto3

if sys.argv[1] == "setup":
    client = boto3.client("dynamodb")
    if "views" in client.list_tables()["TableNames"]:
        client.delete_table(TableName="views")
    client.create_table(
        TableName="views",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    queue = boto3.resource("sqs").create_queue(QueueName="jobs")
    while messages := queue.receive_messages():  # Like SQS, moto allows only one PurgeQueue a minute.
        messages[0].delete()
    sys.exit()
table, queue = boto3.resource("dynamodb").Table("views"), boto3.resource("sqs").get_queue_by_name(QueueName="jobs")
if sys.argv[1] == "run":
    table.update_item(Key={"id": "a"}, UpdateExpression="ADD n :one", ExpressionAttributeValues={":one": 1})
    queue.send_message(MessageBody="job")
else:
    assert table.get_item(Key={"id": "a"}, ConsistentRead=True)["Item"]["n"] == 1
    assert queue.attributes["ApproximateNumberOfMessages"] == "1"
"""


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running(command, port, **variables):
    if shutil.which(command[0], path=search_path()) is None:
        pytest.skip(f"{command[0]} is not installed")
    with subprocess.Popen(
        command, env=os.environ | variables | {"PATH": search_path()}, stdout=subprocess.DEVNULL
    ) as server:
        try:
            wait_until(lambda: is_listening(port), f"{command[0]} has not started")
            yield
        finally:
            server.kill()


def chaos(directory, *words):
    command = [sys.executable, "-m", "tenfold", "chaos", *words, "--json"]
    variables = os.environ | {"PYTHON": sys.executable}  # The inherited one is that of make, without the libraries.
    return json.loads(subprocess.run(command, cwd=directory, env=variables, stdout=subprocess.PIPE).stdout)


def confirm(directory, file, server):
    result = chaos(directory, "test", file, "--against", server)
    assert result["against"]["answer"] == "confirmed", result
    return result["against"]["text"]


@pytest.fixture(scope="module")
def redis_url():
    (port,) = free_ports(1)
    with running(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""], port):
        yield f"redis://127.0.0.1:{port}"


@pytest.mark.parametrize("name", REDIS_DEFECTS)
def test_a_defect_of_a_redis_library(tmp_path, redis_url, name):
    assert confirm(tmp_path, HERE / f"{name}.yaml", f"redis={redis_url}").startswith("confirmed on Redis")


def test_the_defect_of_deltalake_on_a_server_that_verifies_signatures(tmp_path):
    (port,) = free_ports(1)
    command = ["minio", "server", "--quiet", "--address", f"127.0.0.1:{port}", str(tmp_path / "data")]
    login = {"MINIO_ROOT_USER": "tester", "MINIO_ROOT_PASSWORD": "only-for-a-test"}
    with running(command, port, **login, MINIO_BROWSER="off", MINIO_UPDATE="off"):
        url = f"http://{':'.join(login.values())}@127.0.0.1:{port}"
        assert "MinIO" in confirm(tmp_path, HERE / "delta_append.yaml", f"aws={url}")


def test_the_findings_of_a_search_on_dynamodb_and_sqs_are_confirmed_on_moto(tmp_path):
    (tmp_path / "app.py").write_text(COUNTER)
    steps = {"setup": "setup", "command": "run", "check": "check"}
    (tmp_path / "app.yaml").write_text(yaml.safe_dump({step: f"$PYTHON app.py {word}" for step, word in steps.items()}))
    findings = chaos(tmp_path, "explore", "app.yaml", "--faults", "lose-reply")["findings"]
    assert {finding["faults"][0]["protocol"] for finding in findings} == {"dynamodb", "sqs"}
    (port,) = free_ports(1)
    with running(["moto_server", "-p", str(port)], port):
        for finding in findings:
            confirm(tmp_path, finding["replay"], f"aws=http://127.0.0.1:{port}")
