"""A real redis-server, to compare Tenfold with."""

import shutil
import subprocess

import pytest

from tests.node.protocols.redis.paired_servers import redis_server


@pytest.fixture(scope="module")
def redis_port(tmp_path_factory):
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed; sudo apt install redis-server")
    version = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
    if "v=7.0." not in version:
        pytest.skip(f"redis-server 7.0 is not installed; this is {version.strip()}")
    with redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield port
