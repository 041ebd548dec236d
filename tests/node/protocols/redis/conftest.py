"""A real redis-server, to compare Tenfold with."""

import shutil
import socket
import subprocess
import time

import pytest


@pytest.fixture(scope="module")
def redis_port(tmp_path_factory):
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed; sudo apt install redis-server")
    version = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
    if "v=7.0." not in version:
        pytest.skip(f"redis-server 7.0 is not installed; this is {version.strip()}")
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--hz", "500"]
    server = subprocess.Popen(
        ["redis-server", *options], cwd=tmp_path_factory.mktemp("redis"), stdout=subprocess.DEVNULL
    )
    try:
        while not _listens(port):
            assert server.poll() is None, "redis-server did not start"
            time.sleep(0.01)
        yield port
    finally:
        server.kill()
        server.wait()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
