"""Hosts of `tenfold serve` as real processes, at addresses on loopback."""

import asyncio
import os
import signal
import subprocess
import urllib.error
import urllib.request
from contextlib import closing, contextmanager, suppress

from tenfold import SyncClient
from tenfold.cluster.local.free_ports import PortClaims, free_ports
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.security.host_directory import HostDirectory, TrustFiles
from tenfold.cluster.wire.secure import TokenDial
from tenfold.proto.gen.node_pb2 import StatusRequest
from tests.process.command import LIMIT_S, REPOSITORY, TENFOLD, wait_until

CHOSEN_TOKEN = "chosen-by-the-user-0123456789"
DEADLINE_S = 120


class Host:
    """One directory and its `tenfold serve`."""

    def __init__(self, directory, address, metrics_port):
        self.directory = directory
        self.address = address
        self.metrics_port = metrics_port
        self.log_path = directory.with_suffix(".log")
        self.process = None

    def start(self, *arguments, token="", prefix=()):
        command = ["serve", "--dir", self.directory, "--listen", self.address, "--metrics-port", self.metrics_port]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [*prefix, *TENFOLD, *map(str, [*command, *arguments])],
                cwd=REPOSITORY,
                env={**os.environ, "TENFOLD_TOKEN": token},
                stderr=log,
            )

    def stop(self, signal_number=signal.SIGKILL):
        self.process.send_signal(signal_number)
        return self.process.wait(LIMIT_S)

    def wait_for(self, condition, problem):
        wait_until(lambda: self.process.poll() is not None or condition(), problem)
        assert self.process.poll() is None, self.log_path.read_text()

    def wait_for_log(self, text):
        self.wait_for(lambda: text in self.log_path.read_text(), f"the log lacks {text!r}")

    def probe(self, path):
        """Return the status and the body of a page of the metrics port, or 0 if nothing listens."""
        url = f"http://{self.address.rpartition(':')[0]}:{self.metrics_port}{path}"
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=LIMIT_S) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, ""
        except OSError:
            return 0, ""

    def wait_until_ready(self):
        self.wait_for(lambda: self.probe("/readyz")[0] == 200, "the node never became ready")

    def secrets(self):
        return TrustFiles(HostDirectory(self.directory).node_directory).read_secrets()

    async def call_status(self):
        channel = TokenDial(HostDirectory(self.directory).token())(self.address)
        try:
            return await channel.call("Node", "Status", StatusRequest(), timeout_s=DEADLINE_S)
        finally:
            await channel.close()

    def status(self):
        """Return the node's status, or None if it does not answer."""
        with suppress(ChannelBroken):
            return asyncio.run(self.call_status())

    def votes_in_all_shards(self):
        status = self.status()
        replicas = [] if status is None else status.replicas
        return len(replicas) == 2 and all(row.replica in row.voters and row.role != "quarantined" for row in replicas)


@contextmanager
def three_hosts(tmp_path):
    """Three hosts, of which the second has a name. Nothing is started."""
    with closing(PortClaims()) as claims:
        ports = free_ports(6, claims=claims)
        names = ("127.0.0.1", "localhost", "127.0.0.3")
        hosts = [Host(tmp_path / f"host{i}", f"{names[i]}:{ports[i]}", ports[3 + i]) for i in range(3)]
        try:
            yield hosts
        finally:
            for host in hosts:
                if host.process is not None:
                    host.stop()


def client_of(host, token):
    return SyncClient(host.address, token=token, deadline_s=DEADLINE_S)
