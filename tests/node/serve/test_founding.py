"""The list of a cluster's first hosts."""

from types import SimpleNamespace

import msgspec
import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.local.master_keys import MasterKeys
from tenfold.cluster.topology import Topology
from tenfold.cluster.types import PLACEMENT_NEWEST
from tenfold.node.serve.founding import Founder, Founding, check_request, enrollment_reply, name_joining_host
from tenfold.node.serve.options import NewCluster, ServeOptions
from tenfold.proto.gen.trust_pb2 import EnrollRequest
from tests.cluster.ring.map_helpers import leader_counts, loads


def request(letter, address, node=""):
    return EnrollRequest(enrollment=32 * letter, address=address, node=node)


@pytest.fixture
def founding():
    return Founding("00" * 16, 3, 2, 3, None, None, [Founder("n1", "one:1", "", "")])


def test_a_host_that_comes_back_empty_replaces_its_entry_and_is_not_counted_twice(founding):
    founding.add(request("a", "two:1"))
    founding.add(request("b", "two:1"))
    assert not founding.is_complete and founding.find(32 * "a") is None
    founding.add(request("c", "three:1", "third"))
    assert founding.is_complete and [founder.node for founder in founding.founders] == ["n1", "n2", "third"]
    first_maps = [founding.config_of(founder).first_map() for founder in founding.founders]
    assert first_maps[0] == first_maps[1] == first_maps[2]


def test_every_founder_gets_the_election_timeout_and_one_that_asks_for_another_is_refused(founding):
    founding.topology = Topology(election_timeout_ms=2000)
    founding.add(request("a", "two:1"))
    config = founding.config_of(founding.founders[1])
    assert ServeOptions("two:1", "two:1").apply(config).topology.election_timeout_ms == 2000
    with pytest.raises(InvalidArgument, match=r"election_timeout: .* as 2000ms"):
        ServeOptions("two:1", "two:1", new_cluster=NewCluster(election_timeout_ms=1000)).apply(config)


def test_a_lone_founder_keeps_the_replication_factor_to_grow_into(founding):
    first_map = founding.config_of(founding.founders[0]).first_map()
    assert first_map.replication_factor == 3 and {len(shard.replicas) for shard in first_map.shards} == {1}


@pytest.mark.parametrize("duplicate", [request("a", "one:1"), request("a", "two:1", "n1")])
def test_the_first_host_cannot_be_replaced(founding, duplicate):
    with pytest.raises(InvalidArgument, match="the first host"):
        founding.add(duplicate)


@pytest.mark.parametrize(
    ("invalid", "field"),
    [
        (request("", "two:1"), "enrollment"),  # which would match the first host's entry
        (request("a", "two:1", "../x"), "name"),
        (request("a", "0.0.0.0:1"), "advertise"),
        (request("a", "two"), "advertise"),
        (request("a", "127.0.0.1:1"), "advertise"),
    ],
)
def test_an_invalid_request_is_refused(invalid, field):
    with pytest.raises(InvalidArgument, match=f"^{field}: "):
        check_request(invalid, "one:1")


def six_founders(placement_of_last):
    founding = Founding("00" * 16, 6, 12, 3, None, None, [Founder("n1", "one:1", "", "", PLACEMENT_NEWEST)])
    for letter, placement in zip("abcde", [*[PLACEMENT_NEWEST] * 4, placement_of_last], strict=True):
        founding.add(EnrollRequest(enrollment=32 * letter, address=f"{letter}:1", placement=placement))
    return [founding.config_of(founder) for founder in founding.founders]


@pytest.mark.parametrize("placement", [PLACEMENT_NEWEST, PLACEMENT_NEWEST + 1])
def test_founders_start_with_an_even_map(placement):
    for config in six_founders(placement):
        first_map = config.first_map()
        assert config.placement == PLACEMENT_NEWEST
        assert set(loads(first_map).values()) == {6} and set(leader_counts(first_map).values()) == {2}


def test_with_a_founder_of_an_earlier_release_all_get_a_configuration_that_it_can_read():
    assert not any(b"placement" in msgspec.json.encode(config) for config in six_founders(None))


def name_of_returning_host(members, removed, *, name="pod", may_rename=True):
    enrolling = EnrollRequest(node=name, address="here:1", rename_if_removed=may_rename)
    return name_joining_host(enrolling, {"first": "one:1", **members}, removed)


@pytest.mark.parametrize(
    ("members", "removed", "expected"),
    [
        pytest.param({}, [], "pod", id="new"),
        pytest.param({"pod": "here:1"}, [], "pod", id="lost its disk"),
        pytest.param({}, ["pod"], "pod-gen2", id="removed"),
        pytest.param({}, ["pod", "pod-gen2"], "pod-gen3", id="removed twice"),
        pytest.param({"pod-gen2": "here:1"}, ["pod"], "pod-gen2", id="renamed, and then lost its disk"),
        pytest.param({"pod-gen2": "here:1"}, [], "pod-gen2", id="the removal is no longer listed"),
        pytest.param({"pod-gen2": "elsewhere:1"}, ["pod"], "pod-gen3", id="another host has the next name"),
    ],
)
def test_a_returning_host_gets_neither_a_removed_name_nor_that_of_another_host(members, removed, expected):
    assert name_of_returning_host(members, removed) == expected


def test_a_removed_name_is_refused_unless_the_host_can_be_renamed():
    with pytest.raises(InvalidArgument, match="pass --rename-if-removed"):
        name_of_returning_host({}, ["pod"], may_rename=False)
    with pytest.raises(InvalidArgument, match="the address of the member other"):
        name_of_returning_host({"other": "here:1"}, ["pod"])
    with pytest.raises(InvalidArgument, match="shorten it"):
        name_of_returning_host({}, [28 * "p"], name=28 * "p")
    with pytest.raises(InvalidArgument, match="needs --name"):
        ServeOptions(listen="one:1", advertise="one:1", rename_if_removed=True).check()


def test_a_joining_host_gets_intact_master_keys_although_their_file_is_damaged(tmp_path):
    path = tmp_path / "master-keys"
    MasterKeys(path).renew()
    intact = path.read_bytes()
    path.write_bytes(b"\xff" * len(intact))
    authority = SimpleNamespace(certificate=b"", key=b"")
    security = SimpleNamespace(certificate=SimpleNamespace(authority=authority), secrets={})
    assert enrollment_reply({}, security, tmp_path).master_keys == intact
