"""A covered Unix socket stays covered when its server restarts. The servers here are stand-ins."""

import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from tenfold.extensions.explorer.isolation.host_servers import path_to_cover
from tenfold.extensions.explorer.isolation.namespace import Namespace

CLIENT = """import socket, sys
for path in sys.stdin:
    print(socket.socket(socket.AF_UNIX).connect_ex(path.strip()) == 0, flush=True)
"""


def listen(path):
    path.parent.mkdir(exist_ok=True)
    path.unlink(missing_ok=True)
    server = socket.socket(socket.AF_UNIX)
    server.bind(str(path))
    server.listen()
    return server


@pytest.mark.long
@pytest.mark.parametrize("covers_folder", [False, True])
def test_a_server_that_restarts_stays_out_of_reach(covers_folder):
    def reaches(target):
        print(target, file=client.stdin, flush=True)
        return {"True\n": True, "False\n": False}[client.stdout.readline()]

    def wait_until_covered():
        deadline = time.monotonic() + 10  # The attempts until then are fewer than the server's backlog.
        while reaches(path):
            assert time.monotonic() < deadline, "the new socket is reachable"
            time.sleep(0.1)

    with tempfile.TemporaryDirectory() as root:
        path, other = Path(root, "server/socket"), Path(root, "other")
        prefix = Namespace(hidden_sockets=[str(path.parent if covers_folder else path)]).command_prefix()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with listen(path), listen(other), subprocess.Popen([*prefix, sys.executable, "-c", CLIENT], **pipes) as client:
            assert reaches(other) and not reaches(path)
            for _ in range(2):
                with listen(path):
                    assert not (covers_folder and reaches(path))
                    wait_until_covered()
                shutil.rmtree(path.parent)  # as systemd does with a RuntimeDirectory
                with listen(path):
                    wait_until_covered()


def test_only_a_folder_that_belongs_to_a_server_is_covered_whole():
    assert path_to_cover("/run/postgresql/.s.PGSQL.5432") == "/run/postgresql"
    assert path_to_cover("/tmp/.s.PGSQL.5432") == "/tmp/.s.PGSQL.5432"
