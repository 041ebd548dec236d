"""Tests of parsing and validating node.json."""

from pathlib import Path

import msgspec
import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.node.config import read_config
from tests.refused import refused

PATH = Path("node.json")
FOUNDING = {
    "format": 1,
    "cluster_id": bytes(range(16)).hex(),
    "node": "n1",
    "address": "127.0.0.1:0",
    "shards": 2,
    "replication_factor": 1,
    "members": [{"node": "n1", "address": "127.0.0.1:7001"}, {"node": "n2", "address": "127.0.0.1:7002", "zone": "z"}],
}
JOINING = {
    "format": 1,
    "cluster_id": bytes(range(16)).hex(),
    "node": "n4",
    "address": "127.0.0.1:0",
    "zone": "east",
    "join": ["127.0.0.1:7001", "127.0.0.1:7002"],
}


def read(fields):
    return read_config(msgspec.json.encode(fields), PATH)


def test_a_joining_node_starts_with_an_empty_map():
    config = read(JOINING)
    assert config.join == JOINING["join"] and config.zone == "east" and config.seeds == {}
    first = config.first_map()
    assert (first.cluster_id, first.epoch, len(first.members), len(first.shards)) == (bytes(range(16)), 0, 0, 0)


def test_peer_addresses_override_founding_addresses():
    peers = [{"node": "n2", "address": "127.0.0.1:9"}, {"node": "n4", "address": "127.0.0.1:8"}]
    config = read(FOUNDING | {"peers": peers})
    assert config.seeds == {"n1": "127.0.0.1:7001", "n2": "127.0.0.1:9", "n4": "127.0.0.1:8"}
    assert [(member.node, member.zone) for member in config.first_map().members] == [("n1", ""), ("n2", "z")]
    assert read(JOINING | {"peers": peers}).seeds == {"n2": "127.0.0.1:9", "n4": "127.0.0.1:8"}


def test_repair_after_overrides_the_limit():
    assert read(FOUNDING).limits(DEFAULT) == DEFAULT
    changed = read(FOUNDING | {"repair_after_s": 2.5}).limits(DEFAULT)
    assert changed.down_after_ms == 2500 and changed.suspect_after_ms == DEFAULT.suspect_after_ms


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        (FOUNDING | {"format": 2}, "format: 2 is newer"),
        (FOUNDING | {"cluster_id": "zz"}, "cluster_id"),
        (FOUNDING | {"node": "n3"}, "'n3' is not among the members"),
        (FOUNDING | {"members": []}, "is not among the members"),
        (FOUNDING | {"shards": 0}, "shards: 0"),
        (FOUNDING | {"replication_factor": 3}, "replication_factor: 3"),
        (FOUNDING | {"unknown": 1}, "unknown"),
        (FOUNDING | {"repair_after_s": 1}, "repair_after_s: 1, must be above 2"),
        (FOUNDING | {"repair_after_s": 1e9}, "repair_after_s: 1e+09"),
        (JOINING | {"node": "N 4"}, "node: 'N 4' must match"),
        (JOINING | {"join": ["nowhere"]}, "join: 'nowhere' is not host:port"),
        (JOINING | {"join": []}, "is not among the members"),
        (JOINING | {"shards": 2}, "join: a node that joins learns"),
        (JOINING | {"members": FOUNDING["members"]}, "join: a node that joins learns"),
    ],
)
def test_an_invalid_field_is_rejected_by_name(fields, text):
    with refused(Code.INVALID_ARGUMENT) as caught:
        read(fields)
    assert caught.value.message.startswith("node.json: ") and text in caught.value.message


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"address": "0.0.0.0:7400"}, "address"),
        ({"address": "[::]:7400"}, "address"),
        ({"address": "node.invalid:7400"}, "address"),
        ({"listen": "192.0.2.1:7400"}, "listen"),
        ({"join": ["192.0.2.1:7400"]}, "join"),
        ({"peers": [{"node": "n1", "address": "192.0.2.1:7400"}]}, "peers"),
    ],
)
def test_an_address_off_loopback_needs_tls(fields, field):
    with refused(Code.INVALID_ARGUMENT, f"{field}: .* needs TLS"):
        read_config(msgspec.json.encode({**JOINING, **fields}), PATH)
    assert read_config(msgspec.json.encode({**JOINING, **fields, "tls": {}}), PATH).tls is not None
