"""Which directory may give up its cluster."""

import pytest

from tenfold.cluster.security.host_directory import HostDirectory
from tenfold.node.serve.first_host import create_cluster
from tenfold.node.serve.joining import may_join
from tenfold.node.serve.options import NewCluster, ServeOptions


def founder(directory, expect):
    host = HostDirectory(directory)
    address = "127.0.0.1:7400"
    create_cluster(host, ServeOptions(listen=address, advertise=address, new_cluster=NewCluster(expect=expect)))
    return host


@pytest.mark.parametrize("stored", ["node.json", "incarnation", "log"])
def test_a_waiting_founder_may_join_only_while_it_has_stored_nothing(tmp_path, stored):
    host = founder(tmp_path, expect=3)
    assert may_join(host)
    (host.node_directory / stored).touch()
    assert not may_join(host)


def test_a_founder_that_has_reached_its_count_keeps_its_cluster(tmp_path):
    assert not may_join(founder(tmp_path, expect=1))
