"""Nodes reach a host whose name has several addresses."""

import pytest

from tests.process.hosts.cluster import PORT, running_hosts
from tests.process.hosts.network import why_unavailable

pytestmark = pytest.mark.extended

SECOND_ADDRESS = "10.77.0.133"
"""Resolvers sort this last, because it shares a shorter prefix with the other hosts' addresses."""


def test_links_come_up_although_the_first_address_of_a_name_drops_packets(tmp_path):
    if reason := why_unavailable():
        pytest.skip(reason)
    with running_hosts(tmp_path) as cluster:
        host = cluster.hosts["n3"]
        machine = host.machine
        host.kill()
        cluster.wait_until_healthy(without=host.node)
        machine.configure("ip", "address", "add", f"{SECOND_ADDRESS}/24", "dev", "eth0")
        with (tmp_path / "etc-hosts").open("a") as names:
            names.write(f"{SECOND_ADDRESS} {machine.name}\n")
        with machine.firewall(incoming=f"ip daddr {machine.ipv4} tcp dport {PORT} drop"):
            host.start()
            cluster.wait_until_healthy()
