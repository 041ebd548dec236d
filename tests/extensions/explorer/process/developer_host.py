"""A developer's host for the tests of isolation: namespaces of its own, stand-in servers, and a user who is not root.

`run_on_host` starts this file as a script in new user, network and mount namespaces, so no server of the real host is
within reach. The script opens the stand-ins, runs the command, and reports what has arrived at each.
"""

import json
import os
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

USER_ID = 1
"""Any user with a name, which Postgres needs. Outside the namespaces it is the user who runs the tests."""
POSTGRES_SOCKET = "/run/postgresql/.s.PGSQL.5432"
HTTP_REPLY = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok"
LIMIT_S = 400


class HostRun(NamedTuple):
    exit_code: int
    output: str
    received: dict[str, str]
    """What has arrived, by the address of each stand-in that has had a connection."""


def run_on_host(folder, command, servers=(), *, allows_namespaces=True):
    """Run a shell command beside stand-ins at `servers`, each of which is `host:port` or the path of a Unix socket."""
    hidden = ("PYTEST_", "TENFOLD_", "PYTHONPATH")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(hidden)}
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"
    environment["VIRTUAL_ENV"] = sys.prefix
    request = json.dumps([command, list(servers), allows_namespaces])
    words = ["unshare", "--map-root-user", "--net", "--mount", sys.executable, "-I", __file__, request]
    process = subprocess.run(words, cwd=folder, env=environment, capture_output=True, text=True, timeout=LIMIT_S)
    assert process.returncode == 0, process.stderr
    return HostRun(*json.loads(process.stdout))


def _listen(address):
    if address.startswith("/"):
        Path(address).parent.mkdir(parents=True, exist_ok=True)
        return socket.create_server(address, family=socket.AF_UNIX)
    host, _, port = address.rpartition(":")
    return socket.create_server((host, int(port)), family=socket.AF_INET6 if ":" in host else socket.AF_INET)


def _stand_in(address, listener, received):
    """Record what arrives, and answer HTTP with 200 and each Redis command with OK."""

    def serve(connection):
        with connection, suppress(OSError):
            while data := connection.recv(65536):
                received[address] += data.decode(errors="replace")
                command_count = data.startswith(b"*") + data.count(b"\r\n*")
                connection.sendall(HTTP_REPLY if b" HTTP/1." in data else b"+OK\r\n" * command_count)

    while True:
        connection, _ = listener.accept()
        received.setdefault(address, "")
        threading.Thread(target=serve, args=(connection,), daemon=True).start()


def main():
    command, servers, allows_namespaces = json.loads(sys.argv[1])
    subprocess.run("ip link set lo up && mount -t tmpfs tmpfs /run", shell=True, check=True)
    if not allows_namespaces:  # The one that is left makes the command's user an ordinary one.
        Path("/proc/sys/user/max_user_namespaces").write_text("1")
    received = {}
    for address in servers:
        threading.Thread(target=_stand_in, args=(address, _listen(address), received), daemon=True).start()
    words = ["unshare", f"--map-user={USER_ID}", f"--map-group={USER_ID}", "sh", "-c", command]
    process = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(json.dumps([process.returncode, process.stdout, received]))


if __name__ == "__main__":
    main()
