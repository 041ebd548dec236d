"""The launcher and the node compare their configuration with the settings that the node was created with."""

import json

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.local.cluster_file import new_cluster
from tenfold.cluster.local.founding_record import RECORD_FILE, FoundingSettings, read_record, write_record
from tenfold.cluster.local.launcher import Launcher
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.node.config import check_founding_settings, read_config
from tests.refused import refused

EDITS = [
    ('"shards": 3', '"shards": 2', "shards is 2, but n1 was created with 3"),
    ('"replication_factor": 3', '"replication_factor": 2', "replication_factor is 2.*`tenfold replicas`"),
    ('"shards"', '"first_replication_factor": 1, "shards"', "first_replication_factor is 1"),
    ('"zone": "b"', '"zone": "c"', "the zone of n2 is 'c'"),
    ('"node": "n3"', '"node": "n7"', "founding nodes"),
    ('"joined": false', '"joined": true', "founding nodes"),
    ('"defaults": ', '"defaults": 1', "defaults is 1"),
    ('"placement": 1', '"placement": 0', "placement is 0, but n1 was created with 1"),
    ('"secret"', '"sql_superuser": true, "secret"', "sql_superuser is true"),
    ('"cluster_id": "0', '"cluster_id": "1', "cluster_id is 10"),
]


def used_directory(path, *, has_records=True):
    """Return a cluster of three founders and a later node, as it is after all of them have run."""
    layout = Layout(path)
    cluster = new_cluster(3, 3, 3, ["a", "b"], [7001, 7002, 7003])
    cluster.cluster_id, cluster.protocols = bytes(16).hex(), ProtocolSettings()
    cluster.join([7004], [])
    layout.create(cluster)
    for directory in map(layout.node_directory, cluster.names):
        (directory / "incarnation").touch()
        if has_records:
            write_record(directory, FoundingSettings.of(json.loads((directory / "node.json").read_bytes())))
    return layout


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "lock"}


@pytest.mark.parametrize("has_records", [True, False])
async def test_the_launcher_names_a_changed_setting_and_writes_nothing(tmp_path, has_records):
    layout = used_directory(tmp_path, has_records=has_records)
    launcher, intact = Launcher(layout, die_with_parent=True), layout.cluster_path.read_text()
    for old, new, message in EDITS:
        layout.cluster_path.write_text(intact.replace(old, new, 1))
        before = contents(tmp_path)
        for action, *arguments in ((launcher.start, ["n2"]), (launcher.enlist, 1, [], []), (launcher.dismiss, "n4")):
            with refused(Code.INVALID_ARGUMENT, f"cluster.json: .*{message}"):
                await action(*arguments)
        assert "cluster.json" in launcher.trouble("n2") and contents(tmp_path) == before


@pytest.mark.parametrize("has_records", [True, False])
async def test_ports_the_number_of_replicas_and_one_damaged_node_file_are_no_contradiction(tmp_path, has_records):
    layout = used_directory(tmp_path, has_records=has_records)
    await Launcher(layout).record_replication_factor(1)
    await Launcher(layout).dismiss("n3")
    layout.cluster_path.write_text(layout.cluster_path.read_text().replace("7001", "7009"), "utf-8-sig", newline="\r\n")
    node_file = tmp_path / "n1/node.json"
    node_file.write_text(node_file.read_text().replace('"shards":3', '"shards":2'))
    assert layout.read_verified().entry("n1").port == 7009


def test_a_cluster_file_from_before_a_node_was_added_is_refused(tmp_path):
    layout = used_directory(tmp_path)
    cluster = layout.read()
    cluster.nodes.pop()
    assert "nodes lacks n4" in layout.contradiction(cluster)


def test_a_node_refuses_its_changed_configuration(tmp_path):
    path = used_directory(tmp_path).node_directory("n1") / "node.json"
    check_founding_settings(read_config(path.read_bytes(), path), path)
    with refused(Code.INVALID_ARGUMENT, "node.json: shards is 4, but n1 was created with 3"):
        check_founding_settings(read_config(path.read_bytes().replace(b'"shards":3', b'"shards":4'), path), path)


def test_a_damaged_record_counts_as_missing(tmp_path):
    path = used_directory(tmp_path).node_directory("n1") / RECORD_FILE
    path.write_bytes(path.read_bytes().replace(b'"shards":3', b'"shards":2'))
    assert read_record(path.parent) is None


def test_the_secret_may_change_only_while_all_nodes_are_down(tmp_path, monkeypatch):
    layout = used_directory(tmp_path)
    layout.cluster_path.write_text(layout.cluster_path.read_text().replace('"secret": "', '"secret": "other'))
    launcher = Launcher(layout)
    assert launcher.verified_cluster_file().protocols.secret == "other"
    monkeypatch.setattr(launcher, "processes", lambda _: ["n1", "n3"])
    with refused(Code.INVALID_ARGUMENT, "secret differs from that of the running nodes"):
        launcher.verified_cluster_file()
