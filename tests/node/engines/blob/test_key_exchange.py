"""Hosts with master key files of their own read each other's data keys, and use a new key only once it is safe."""

import os
from types import SimpleNamespace

import pytest

from tenfold.cluster.errors import TenfoldError, Unavailable
from tenfold.cluster.formats.key_ring import begin_rotation, end_rotation
from tenfold.cluster.local.master_keys import MasterKeys
from tenfold.cluster.ring.placement import Planner
from tenfold.cluster.ring.shard_map import first_map
from tenfold.node.engines.blob.key_exchange import KeyExchange
from tenfold.proto.gen.cluster_pb2 import KeyRing
from tests.cluster.ring.map_helpers import apply_moves

FIRST = {"9f2c01ab": bytes(32)}


class Hosts:
    """Key exchanges whose calls reach each other, except for the nodes in `down`."""

    def __init__(self, directory, zones=("", "", "")):
        members = [(f"n{number}", f"n{number}:1", zone) for number, zone in enumerate(zones, 1)]
        self.map = SimpleNamespace(current=first_map(bytes(16), members, 1, 3))
        apply_moves(self.map.current, Planner().plan(self.map.current).moves)
        self.down = set()
        self.files = {node: MasterKeys(directory / node) for node, _, _ in members}
        self.exchanges = {node: KeyExchange(lambda file=file: file) for node, file in self.files.items()}
        for node in self.files:
            self.files[node].merge(FIRST)
            self.exchanges[node].connect(self._host(node))

    def _host(self, node):
        others = [other for other in self.files if other != node]
        peers = SimpleNamespace(address_of=str, members=lambda: others)
        return SimpleNamespace(
            node=SimpleNamespace(
                config=SimpleNamespace(node=node), peers=peers, map=self.map, ports=SimpleNamespace(dial=self._dial)
            ),
            responsive_peers=lambda: [other for other in others if other not in self.down],
        )

    def _dial(self, node):
        async def call(service, method, request, timeout_s):
            return await self.exchanges[node].exchange(request, None)

        return SimpleNamespace(call=call)


async def test_a_new_key_is_used_only_once_a_majority_has_it(tmp_path):
    hosts = Hosts(tmp_path)
    *_, new_name = hosts.files["n1"].merge(begin_rotation(FIRST))
    hosts.down = {"n2", "n3"}
    with pytest.raises(Unavailable, match="majority"):
        await hosts.exchanges["n1"].require_on_majority(new_name)
    hosts.down = {"n3"}
    await hosts.exchanges["n1"].require_on_majority(new_name)
    assert [new_name in file.names for file in hosts.files.values()] == [True, True, False]

    sealed, name = hosts.files["n1"].seal(b"data key")
    await hosts.exchanges["n3"].sync_keys_to_decrypt(name)
    assert hosts.files["n3"].open(sealed, name) == b"data key"


@pytest.mark.parametrize("keys", [{"a b\nc": bytes(32)}, {"2-ab": b"short"}])
async def test_a_malformed_key_changes_nothing(tmp_path, keys):
    hosts = Hosts(tmp_path)
    with pytest.raises(TenfoldError, match="keys: each needs"):
        await hosts.exchanges["n1"].exchange(KeyRing(keys=keys), None)
    assert hosts.files["n1"].names == list(FIRST)


async def test_a_zone_with_most_nodes_is_neither_enough_nor_needed_for_a_key(tmp_path):
    hosts = Hosts(tmp_path, "bcaaa")
    (name,) = FIRST
    hosts.down = {"n1", "n2"}
    with pytest.raises(Unavailable, match="majority"):
        await hosts.exchanges["n3"].require_on_majority(name)
    hosts.down = {"n3", "n4", "n5"}
    await hosts.exchanges["n1"].require_on_majority(name)


async def test_a_damaged_file_is_repaired_from_the_other_hosts_and_never_passed_on(tmp_path):
    hosts = Hosts(tmp_path)
    ring = end_rotation(begin_rotation(FIRST))
    for file in hosts.files.values():
        file.merge(ring)
    intact = (tmp_path / "n2").read_bytes()
    for damaged in (b"3" + intact[1:], intact[:-9] + b"00000000\n", intact[:40], b""):
        (tmp_path / "n2.twin").unlink()
        (tmp_path / "n2").write_bytes(damaged)
        os.utime(tmp_path / "n2", (0, 0))  # The clock may be too coarse to show the change.
        for node in ("n1", "n2"):
            await hosts.exchanges[node].sync_keys_to_decrypt("unknown")
        assert {(tmp_path / node).read_bytes() for node in hosts.files} == {intact}


async def test_a_damaged_key_without_a_checksum_neither_spreads_nor_encrypts(tmp_path):
    hosts = Hosts(tmp_path)
    (name,) = FIRST
    (tmp_path / "n2.twin").unlink()
    (tmp_path / "n2").write_text(f"{name} {'01' * 32}")
    with pytest.raises(Unavailable, match="majority"):
        await hosts.exchanges["n2"].require_on_majority(name)
    await hosts.exchanges["n1"].require_on_majority(name)
    assert hosts.files["n1"].merge({}) == hosts.files["n3"].merge({}) == FIRST
