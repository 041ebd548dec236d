"""A network partition between a standby and a healthy primary costs neither an election nor a new copy."""

from types import SimpleNamespace

from tenfold.extensions.postgres.engine import timing
from tenfold.extensions.postgres.engine.election import Position, State
from tenfold.extensions.postgres.engine.member import Member
from tenfold.extensions.postgres.engine.ports import Ports
from tenfold.extensions.postgres.engine.relay import Relay
from tenfold.extensions.postgres.engine.server import Server
from tenfold.extensions.postgres.engine.standby import Standby
from tenfold.extensions.postgres.engine.tunnels import Tunnels
from tenfold.node.faults.node_faults import NodeFaults

STATE = State(3, "n2", ["n1", "n2", "n3"], [(3, 0)], open=True, bootstrapped=True)


async def test_a_refused_connection_ends_the_lease_only_on_the_same_host(postgres, tmp_path, monkeypatch):
    (tmp_path / "n1").mkdir()
    monkeypatch.chdir(tmp_path / "n1")
    ended_leases = []

    async def refuse(node, service, protocol):
        raise ConnectionRefusedError

    async def compare_and_delete(key, version):
        ended_leases.append(version)

    client = SimpleNamespace(kv=SimpleNamespace(compare_and_delete=compare_and_delete))
    for version, tunnels in ((1, Tunnels(SimpleNamespace(connect=refuse))), (2, None)):
        server = Server("n1", "", tunnels=tunnels)
        await Member(Ports(client, server, Relay(), None, NodeFaults("").clock, list, None), "")._follow(STATE, version)
        server.remove_sockets()
    assert ended_leases == [2]


async def test_only_the_time_with_a_reachable_primary_counts_towards_a_new_copy():
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    copied_at_s = []

    async def read_wal_end():
        return Position(3, 100)

    async def copy_from_primary(state):
        copied_at_s.append(clock.now_s)

    server = SimpleNamespace(is_running=True, read_wal_end=read_wal_end, socket_of=str)
    standby = Standby(Ports(None, server, Relay(), None, clock, list, None))
    standby._copy_from_primary = copy_from_primary
    await standby.catch_up(STATE)
    clock.now_s = partition_ended_s = 1000.0
    while not copied_at_s:
        await standby.catch_up(STATE)
        clock.now_s += timing.RETRY_S
    assert timing.RECOPY_AFTER_S / 2 < copied_at_s[0] - partition_ended_s < timing.RECOPY_AFTER_S * 2
