"""Run `tenfold chaos run` against three hosts in network namespaces, with kills and pauses. This needs root.

    python -m tests.process.hosts.chaos all --seed 1 [--duration 60s] [--out DIR]

The arguments and the exit code are those of `tenfold chaos run`. The nodes' logs are kept unless the verdict is ok.
"""

import shlex
import shutil
import socket
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from tests.process.command import REPOSITORY, TENFOLD
from tests.process.hosts.cluster import running_hosts
from tests.process.hosts.network import why_unavailable

SHARDS = 4
ACCEPT_TIMEOUT_S = 0.5
CONTROL_CLIENT = """
import socket, sys
with socket.socket(socket.AF_UNIX) as control:
    control.connect(sys.argv[1])
    control.sendall(" ".join(sys.argv[2:4]).encode())
    sys.exit(control.recv(2) != b"ok")
"""
"""The command in TENFOLD_NODE_CONTROL. It asks this process, which is the parent of the nodes."""


def run_experiment(cluster, arguments, control_path):
    """Run the experiment on the client machine, carry out its requests to the nodes, and return its exit code."""
    command = shlex.join([sys.executable, "-I", "-S", "-c", CONTROL_CLIENT, str(control_path)])
    environment = cluster.environment | cluster.login() | {"TENFOLD_NODE_CONTROL": command}
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(control_path))
        listener.listen()
        listener.settimeout(ACCEPT_TIMEOUT_S)
        experiment = cluster.client.start(*TENFOLD, "chaos", "run", *arguments, cwd=REPOSITORY, env=environment)
        while experiment.poll() is None:
            with suppress(TimeoutError), listener.accept()[0] as request:
                action, node = request.recv(100).decode().split()
                getattr(cluster.hosts[node], action)()
                request.sendall(b"ok")
    return experiment.returncode


def main(arguments):
    if reason := why_unavailable():
        return reason
    root = Path(tempfile.mkdtemp(prefix="tenfold-hosts-"))
    with running_hosts(root, SHARDS) as cluster:
        exit_code = run_experiment(cluster, arguments, root / "control")
    if exit_code == 0:
        shutil.rmtree(root)
    else:
        print(f"the nodes' logs and directories are in {root}", file=sys.stderr)
    return exit_code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
