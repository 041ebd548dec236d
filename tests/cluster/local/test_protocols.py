"""A cluster's protocol settings: selection by name, authentication and environment variables."""

from contextlib import closing
from unittest.mock import Mock

from tenfold.cluster.local.free_ports import PortClaims
from tenfold.cluster.local.launcher import Launcher
from tenfold.cluster.protocols import ProtocolSettings, update_settings


def test_a_protocol_that_an_upgrade_adds_gets_a_port_while_the_old_nodes_run():
    stored = ProtocolSettings(ports={"redis": 1})
    launcher = Mock(choose_settings=lambda settings: settings, processes=lambda nodes: {"n2": Mock()})
    with closing(PortClaims()) as claims:
        Launcher._assign_protocol_ports(launcher, Mock(protocols=stored, ports=[]), claims)
    assert stored.ports["redis"] == 1 and len(set(stored.ports.values())) == len(stored.enabled_protocols)


def test_client_variables_contain_the_address_and_secret():
    with_auth = update_settings(None, None, None)
    assert with_auth.variables("redis", "h:1") == {
        "REDIS_URL": f"redis://tenfold:{with_auth.secret}@h:1",
        "REDIS_CACHE_URL": f"redis://tenfold:{with_auth.secret}@h:1/15",
    }
    assert update_settings(with_auth, None, False).variables("redis", "h:1")["REDIS_URL"] == "redis://h:1"
