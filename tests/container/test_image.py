"""The image in a container engine. `make test-container` builds it, and runs these tests in a network namespace."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.command import REPOSITORY, wait_until

TIMEOUT_S = 400
# Without explicit limits, podman asks for more than a sandbox may grant.
DOCKER = """#!/bin/sh
command=$1; shift
[ "$command" != run ] || set -- --ulimit nofile=4096:4096 --ulimit nproc=4096:4096 "$@"
exec podman $CONTAINER_STORE --runtime runc "$command" "$@"
"""
WRITE = """
import os, boto3, elasticsearch, psycopg, redis
boto3.resource("s3").create_bucket(Bucket="reports").put_object(Key="may", Body=b"17 sold")
boto3.resource("sqs").create_queue(QueueName="orders").send_message(MessageBody="order 1")
redis.Redis.from_url(os.environ["REDIS_URL"]).set("greeting", "hello")
psycopg.connect(os.environ["DATABASE_URL"], autocommit=True).execute("CREATE TABLE seats AS SELECT 4 AS free")
"""
READ = """
import os, boto3, psycopg, redis
assert boto3.resource("s3").Object("reports", "may").get()["Body"].read() == b"17 sold"
assert boto3.resource("sqs").get_queue_by_name(QueueName="orders").attributes["ApproximateNumberOfMessages"] == "1"
assert redis.Redis.from_url(os.environ["REDIS_URL"]).get("greeting") == b"hello"
assert psycopg.connect(os.environ["DATABASE_URL"]).execute("SELECT free FROM seats").fetchone() == (4,)
"""
WITHOUT_SECRET = """
import pytest, redis
with pytest.raises(redis.AuthenticationError):
    redis.Redis("127.0.0.1").get("greeting")
"""


@pytest.fixture
def shell(tmp_path):
    """Runs a script on the host, on which `docker` stands for podman, and returns its output."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/docker").write_text(DOCKER)
    (tmp_path / "bin/docker").chmod(0o755)
    (tmp_path / "project").mkdir(mode=0o777)
    (tmp_path / "project").chmod(0o777)  # The image's user writes reports there.
    environment = {
        "PATH": f"{tmp_path / 'bin'}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "CONTAINER_STORE": os.environ["CONTAINER_STORE"],
        "HOME": str(tmp_path),
        "AWS_EC2_METADATA_DISABLED": "true",
    }

    def run(script, *arguments, exit_code=0):
        command = ["bash", "-eu", "-o", "pipefail", "-c", script, "bash", *arguments]
        result = subprocess.run(
            command, cwd=tmp_path / "project", env=environment, capture_output=True, text=True, timeout=TIMEOUT_S
        )
        assert result.returncode == exit_code, f"{script}\n{result.stdout}\n{result.stderr}"
        return result.stdout

    yield run
    run("docker rm --all --force --volumes --time 0; docker volume rm --all")


def documented(page, containing):
    """Return the first shell block of a page that contains a text."""
    blocks = re.findall(r"^```sh.*?\n(.*?)^```$", (REPOSITORY / page).read_text(), re.MULTILINE | re.DOTALL)
    return next(block for block in blocks if containing in block)


def test_clients_outside_reach_the_cluster_across_a_kill_and_a_restart(shell):
    start = documented("docs/guides/several-hosts.md", "tenfold-cluster env")
    variables = shell(f'{start}\npython -c "$1"\nexport -p', WRITE)
    assert "CA_" not in variables and "KAFKA" not in variables
    shell('python -c "$1"', WITHOUT_SECRET)
    shell("docker healthcheck run tenfold")
    load = 'eval "$(docker exec tenfold tenfold-cluster env)"'
    shell("docker exec tenfold tenfold kill leader")
    shell(f'{load}; for _ in $(seq 30); do python -c "$1" && exit; done; exit 1', READ)  # Postgres fails over last.
    shell("docker stop --time 60 tenfold")
    assert shell("docker inspect --format '{{.State.ExitCode}}' tenfold").strip() == "0"
    shell(f'docker start tenfold; {load}; python -c "$1"', READ)


def test_the_default_command_becomes_healthy_and_serves(shell):
    shell("docker run -d --name tenfold tenfold")
    is_healthy = "docker healthcheck run tenfold && docker exec tenfold tenfold status --dir /data/host"
    wait_until(lambda: "yes" in shell(f"{is_healthy} && echo yes || true"), "the node never became healthy")
    shell("docker exec tenfold tenfold kv put greeting hello --dir /data/host")


DEPOSIT = """\
import os, redis

bank = redis.Redis.from_url(os.environ["REDIS_URL"], retry_on_error=[redis.ConnectionError])
bank.incrby("balance", 100)
"""


def test_an_exploration_of_a_mounted_project_finds_a_repeated_deposit(shell, tmp_path):
    example = f"cat > deposit.py <<'END'\n{DEPOSIT}END\ntenfold chaos explore -- python deposit.py"
    output = shell('docker run --rm -v "$PWD:/project" -w /project tenfold bash -c "$1"', example, exit_code=1)
    assert 'is "200" instead of "100"' in output
    assert (tmp_path / "project/build/chaos/explore-deposit/report.html").is_file()


def test_the_demo_runs_with_postgres(shell):
    output = shell("docker run --rm tenfold tenfold demo")
    assert "seats in Postgres" in output and "The naive shop sold a seat twice" in output
