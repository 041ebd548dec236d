"""A local cluster's directory: creating, reading, changing and purging it."""

import json
import os
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.client_tls import ClientTls
from tenfold.cluster.local.cluster_file import FORMAT, NUMBER_MAX, new_cluster
from tenfold.cluster.local.free_ports import PortClaims, free_ports, is_free
from tenfold.cluster.local.launcher import Launcher
from tenfold.cluster.local.layout import BEFORE_RECOVERY, STAGING, Layout, RunFile
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.node.config import read_config
from tests.cluster.ring.map_helpers import loads


def create_cluster(directory, nodes=3, **settings):
    layout = Layout(directory)
    cluster = new_cluster(nodes, min(3, nodes), 12, ["a", "b"], [7001 + i for i in range(nodes)], **settings)
    layout.create(cluster)
    return layout, cluster


def config(layout, node):
    path = layout.node_directory(node) / "node.json"
    return read_config(path.read_bytes(), path)


def refused(problem, code=Code.INVALID_ARGUMENT):
    return pytest.raises(TenfoldError, match=problem, check=lambda error: error.code is code)


def test_the_files_round_trip_and_every_node_can_read_its_configuration(tmp_path):
    layout, cluster = create_cluster(tmp_path / "deep" / "c")
    assert layout.read() == cluster != create_cluster(tmp_path / "d")[1], "each has an id of its own"
    expected = [("n1", "127.0.0.1:7001", "a"), ("n2", "127.0.0.1:7002", "b"), ("n3", "127.0.0.1:7003", "a")]
    for node, address, zone in expected:
        contents = config(layout, node)
        assert (contents.node, contents.address, contents.zone, contents.born) == (node, address, zone, False)
        assert (contents.cluster_id, contents.shards, contents.replication_factor) == (cluster.cluster_id, 12, 3)
        assert [(member.node, member.address, member.zone) for member in contents.members] == expected
    with refused("already contains a cluster", Code.ALREADY_EXISTS):
        layout.create(new_cluster(1, 1, 1, [], [7001]))
    assert layout.read() == cluster


async def test_creation_syncs_every_directory_on_the_path(tmp_path, monkeypatch):
    """Otherwise a power failure could lose the directory of a cluster that has acknowledged writes."""
    synced, sync = set(), os.fsync

    def record_fsync(descriptor):
        sync(descriptor)
        synced.add(Path(os.readlink(f"/proc/self/fd/{descriptor}")))

    monkeypatch.setattr(os, "fsync", record_fsync)
    root = tmp_path / "deep" / "c"
    await LocalCluster(nodes=1, dir=root).create()
    assert {tmp_path, root.parent, root, root / "n1"} <= synced


def test_an_interrupted_creation_can_be_repeated_but_never_overwrites_node_data(tmp_path):
    layout, cluster = create_cluster(tmp_path)
    layout.cluster_path.unlink()
    layout.create(cluster)
    layout.cluster_path.unlink()
    (layout.node_directory("n2") / "log").mkdir()
    for attempt in (lambda: layout.create(cluster), layout.read):
        with refused("n2 contains log, but .*cluster.json is missing"):
            attempt()
    (layout.node_directory("n2") / "log").rmdir()
    newer = layout.node_directory("n3") / "node.json"
    newer.write_text('{"format": 2}')
    with refused("n3/node.json has format 2"):
        layout.create(cluster)
    assert newer.read_text() == '{"format": 2}' and not layout.exists()


def test_a_write_repairs_node_files_but_skips_those_of_other_nodes(tmp_path):
    layout, cluster = create_cluster(tmp_path)
    first, second = (layout.node_directory(node) / "node.json" for node in ("n1", "n2"))
    original = first.read_bytes()
    first.write_bytes(original.replace(b":7002", b":9999"))
    layout.write(cluster)
    assert first.read_bytes() == original
    assert [layout.why_unwritable(cluster, node) for node in cluster.names] == ["", "", ""]
    second.write_bytes(original)
    assert "belongs to node 'n1' of cluster" in layout.why_unwritable(cluster, "n2")
    for node in ("n1", "n2"):
        (layout.node_directory(node) / "incarnation").touch()
    layout.write(cluster, keep=["n2"])
    assert config(layout, "n1").born and second.read_bytes() == original
    second.write_bytes(b"torn")
    assert layout.why_unwritable(cluster, "n2") == "", "an unreadable file may be replaced"


# -- reading -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"format": FORMAT + 1, "shards": "many", "new": 1}, f"has format {FORMAT + 1}, newer than .* {FORMAT}"),
        ({"shards": "many"}, r"cluster.json: .*\$.shards"),
        ({"shards": 0}, r"shards: 0 is not in"),
        ({"replication_factor": 4}, "replicas: 4 replicas need at least as many nodes"),
        ({"cluster_id": "xyz"}, "cluster.json"),
        ({"cluster_id": "00"}, "16 bytes"),
        ({"surprise": 1}, "surprise"),
        ({"nodes": []}, "nodes: 0"),
        ({"nodes": [{"node": "../x", "zone": "", "port": 1}] * 3}, "must match"),
        ({"nodes": [{"node": "n1", "zone": "", "port": 1}] * 3}, "two nodes have the same name"),
        ({"removed": [{"node": "n2", "zone": "", "port": 1}]}, "two nodes have the same name"),
        ({"removed": [{"node": "other", "zone": "", "port": 1}]}, "'other' must match"),
        ({"repair_after_s": 0.5}, "repair_after_s: 0.5, must be above 2"),
        (b"", "cluster.json"),
        (b"{", "cluster.json"),
        (b"[1]", "cluster.json"),
        (b"\xff\xfe", "cluster.json"),
        (None, "contains no cluster; `tenfold up --dir"),
    ],
)
def test_an_invalid_cluster_file_is_rejected_with_the_reason(tmp_path, change, problem):
    layout = create_cluster(tmp_path)[0] if change is not None else Layout(tmp_path / "none")
    if isinstance(change, dict):
        change = json.dumps(json.loads(layout.cluster_path.read_text()) | change).encode()
    if change is not None:
        layout.cluster_path.write_bytes(change)
    with refused(problem):
        layout.read()


@pytest.mark.parametrize(
    ("nodes", "replicas", "shards", "zones", "problem"),
    [
        (65, 1, 12, [], r"nodes: 65 is not in 1\.\.64"),
        (3, 0, 12, [], "replicas: 0"),
        (3, 3, 12, ["a", "../b"], r"zones: '\.\./b'"),
        (3, 3, 12, [""], "zones: ''"),
    ],
)
def test_invalid_settings_are_rejected_with_the_reason(nodes, replicas, shards, zones, problem):
    with refused(problem):
        new_cluster(nodes, replicas, shards, zones, list(range(7000, 7000 + nodes)))


def test_format_1_is_read_and_upgraded_on_write(tmp_path):
    layout, cluster = create_cluster(tmp_path)
    contents = json.loads(layout.cluster_path.read_bytes())
    for later in ("removed", "repair_after_s"):
        del contents[later]
    for entry in contents["nodes"]:
        del entry["joined"]
    layout.cluster_path.write_text(json.dumps(contents | {"format": 1}))
    read = layout.read()
    assert read.nodes == cluster.nodes and not read.removed
    layout.write(read)
    assert json.loads(layout.cluster_path.read_bytes())["format"] == 2


def test_an_incomplete_run_file_is_ignored(tmp_path):
    layout, _ = create_cluster(tmp_path)
    assert layout.read_run("n1") is None
    layout.run_path("n1").write_text('{"pid": 1, "addr')
    assert layout.read_run("n1") is None
    layout.run_path("n1").write_text('{"pid": 12, "address": "127.0.0.1:7001", "incarnation": 3}')
    assert layout.read_run("n1") == RunFile(12, "127.0.0.1:7001", 3)


# -- nodes that come and go --------------------------------------------------------------------------------------------


def test_joins_and_removals_do_not_change_the_first_map(tmp_path):
    """A joining node is given the current nodes' addresses. Removed initial members stay in the first map."""
    layout, cluster = create_cluster(tmp_path)
    first = config(layout, "n3").first_map()
    joined = cluster.join([7011, 7012], ["x", "y"])
    assert [(entry.node, entry.zone, entry.born) for entry in joined] == [("n4", "x", False), ("n5", "y", False)]
    layout.write(cluster)
    contents = config(layout, "n5")
    assert (contents.node, contents.address, contents.zone, contents.born) == ("n5", "127.0.0.1:7012", "y", False)
    assert contents.join == [f"127.0.0.1:{port}" for port in (7001, 7002, 7003, 7011)]
    assert (contents.cluster_id, contents.members, contents.shards) == (cluster.cluster_id, [], 0)
    (layout.node_directory("n5") / "incarnation").touch()
    for node in ("n1", "n2", "n4"):
        cluster.remove(node)
    for position, entry in enumerate(cluster.nodes):
        entry.port = 8001 + position
    layout.write(cluster)
    again = layout.read()
    assert again == cluster and again.names == ["n3", "n5"] and config(layout, "n5").born
    assert {7001, 7002, 7011} <= set(again.ports), "they are not given again"
    assert [member.node for member in config(layout, "n3").first_map().members] == [
        member.node for member in first.members
    ]
    for node in again.names:  # else a cluster that has grown would not find itself when all come back on new ports
        peers = {member.node: member.address for member in config(layout, node).peers}
        assert peers == {"n3": "127.0.0.1:8001", "n5": "127.0.0.1:8002"}
    with refused("'n2' is not in this cluster any more; its nodes are n3, n5"):
        again.entry("n2")
    with refused("'n9' is not in this cluster; its nodes are n3, n5"):
        again.entry("n9")


def test_a_new_base_port_keeps_the_addresses_of_the_first_map_distinct(tmp_path):
    """A removed initial member had the port that another node gets now."""
    layout, cluster = create_cluster(tmp_path)
    cluster.remove("n3")
    base = next(port for port in free_ports(50) if is_free(port + 1))
    cluster.removed[0].port = base + 1
    layout.write(cluster)
    with closing(PortClaims()) as claims:
        Launcher(layout)._configure_nodes(["n1", "n2"], base, [], claims)
    members = config(layout, "n1").first_map().members
    assert [member.address for member in members] == [f"127.0.0.1:{base + i}" for i in range(3)]


def test_names_are_never_reused_and_nodes_and_names_are_limited(tmp_path):
    _, cluster = create_cluster(tmp_path)
    with refused(f"3 nodes plus {DEFAULT.nodes_max - 2} would exceed the limit of {DEFAULT.nodes_max}"):
        cluster.join(range(8000, 8000 + DEFAULT.nodes_max - 2), [])
    with refused("zones: 'A B'"):
        cluster.join([8000], ["A B"])
    names = list(cluster.names)
    assert names == ["n1", "n2", "n3"], "nothing was changed"
    while len(names) < NUMBER_MAX:
        (entry,) = cluster.join([8000 + len(names)], [])
        names.append(entry.node)
        cluster.remove(entry.node if len(names) % 2 else cluster.names[0])
    assert names == [f"n{i}" for i in range(1, NUMBER_MAX + 1)]
    with refused("left to add 1: names end at n99 and are never reused"):
        cluster.join([9000], [])
    cluster.check()


def test_the_repair_delay_reaches_every_node_and_is_validated(tmp_path):
    layout, cluster = create_cluster(tmp_path / "a", nodes=1, repair_after_s=3.5)
    cluster.join([7011], [])
    cluster.remove("n1")
    layout.write(cluster)
    contents = config(layout, "n2")
    assert (layout.read().repair_after_s, contents.limits(DEFAULT).down_after_ms) == (3.5, 3500)
    assert contents.join == ["127.0.0.1:7011"], "the last that joined still knows an address"
    assert config(create_cluster(tmp_path / "b")[0], "n1").limits(DEFAULT) == DEFAULT
    for seconds in (0.0, 2.0, float("nan"), 1e9):
        with refused("repair_after_s: "):
            create_cluster(tmp_path / "c", repair_after_s=seconds)


def test_removing_a_directory_tolerates_concurrent_deletions(tmp_path, monkeypatch):
    folder, unlink = Layout(tmp_path).node_directory("n1"), os.unlink
    folder.mkdir(parents=True)
    for name in ("server.lock", "data"):
        (folder / name).touch()

    def unlink_twice(path, **options):
        monkeypatch.setattr("os.unlink", unlink)
        unlink(path, **options)
        unlink(path, **options)

    monkeypatch.setattr("os.unlink", unlink_twice)
    Layout(tmp_path).remove_node_directory("n1")
    assert not folder.exists()


def test_a_purge_removes_the_cluster_and_nothing_else(tmp_path):
    layout, cluster = create_cluster(tmp_path / "c")
    cluster.join([7011], [])
    layout.write(cluster)
    cluster.remove("n4")
    layout.write(cluster)
    (layout.node_directory("n1") / "state").mkdir()
    (layout.root / "thesis.txt").write_text("mine")
    (layout.root / "n5").mkdir()
    layout.lock_path.touch()
    layout.rolling_path.touch()
    assert layout.purge() == ["n5", "thesis.txt"] == sorted(path.name for path in layout.root.iterdir())
    with refused("contains no cluster"):
        layout.purge()
    alone, _ = create_cluster(tmp_path / "d")
    with refused(f"; {tmp_path / 'd'} holds one"):
        Layout(tmp_path / "sources" / "deep" / "d").read()
    assert alone.purge() == [] and not alone.root.exists()


def test_a_purge_removes_the_ca_of_a_cluster_with_tls(tmp_path):
    layout, cluster = create_cluster(tmp_path / "c")
    ClientTls(layout.root).enable(cluster.cluster_id)
    assert layout.purge() == [] and not layout.root.exists()


def test_turning_tls_off_keeps_other_files_in_its_folder(tmp_path):
    files = ClientTls(tmp_path)
    files.enable("cluster")
    (tmp_path / "tls" / "mine.pem").touch()
    files.disable()
    assert [path.name for path in (tmp_path / "tls").iterdir()] == ["mine.pem"]


# -- logs --------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("last", "error", "words"),
    [
        ("node: state/LOCK: taken", "node: state/LOCK: taken", ""),
        ('{"event": "stopped", "level": "info"}', "", ""),
        ('{"event": "the disk is full", "error": "DiskFull", "level": "critical"}', *["the disk is full DiskFull"] * 2),
        ('{"event": "disk full: waiting for free space", "level": "error"}', "disk full: waiting for free space", ""),
        ("Fatal Python error: Aborted\n\nExtension modules: msgspec._core (total: 1)", "", ""),
        ("", "", ""),
    ],
)
def test_the_last_log_line_explains_why_a_node_exited(tmp_path, last, error, words):
    """Only the last line counts, even if an earlier line is an error."""
    layout, _ = create_cluster(tmp_path)
    layout.log_path("n1").write_text(f'{{"event": "first", "level": "critical"}}\n{last}\n')
    assert layout.last_error("n1") == error
    (layout.node_directory("n1") / "incarnation").write_bytes(b"1")
    layout.run_path("n1").write_bytes(b'{"pid": 1, "address": "h:1", "incarnation": 1}')
    assert layout.shutdown_reason("n1") == Launcher(layout).trouble("n1") == words


def test_the_log_can_be_tailed_and_followed_by_complete_lines(tmp_path):
    layout, _ = create_cluster(tmp_path)
    assert (layout.tail_log("n1", 5), layout.read_log_from("n1", 0)) == ([], ([], 0))
    layout.log_path("n1").write_text("one\ntwo\nthr")
    assert layout.tail_log("n1", 2) == ["two", "thr"]
    assert layout.read_log_from("n1", 4) == (["two"], 8)
    with layout.log_path("n1").open("a") as log:
        log.write("ee\n")
    assert layout.read_log_from("n1", 8) == (["three"], 14)
    layout.log_path("n1").write_text("new\n")
    assert layout.read_log_from("n1", 14) == (["new"], 4)
    layout.log_path("n1").unlink()
    assert layout.read_log_from("n1", 4) == ([], 0)


@pytest.mark.parametrize(
    ("mode", "foreign_files", "mode_after"), [(0o755, [], 0o700), (0o755, ["notes.txt"], 0o755), (0o1777, [], 0o1777)]
)
def test_a_directory_that_existed_becomes_private_unless_it_is_shared(tmp_path, mode, foreign_files, mode_after):
    directory = tmp_path / "made before"
    (directory / "n1").mkdir(0o755, parents=True)
    directory.chmod(mode)
    for name in foreign_files:
        (directory / name).touch()
    layout, cluster = create_cluster(directory)
    assert directory.stat().st_mode & 0o7777 == mode_after
    assert {layout.node_directory(node).stat().st_mode & 0o777 for node in cluster.names} == {0o700}


@pytest.mark.parametrize("name", [STAGING, BEFORE_RECOVERY])
def test_the_folders_of_a_recovery_do_not_make_a_directory_shared(tmp_path, name):
    layout, cluster = create_cluster(tmp_path / "c")
    (layout.root / name).mkdir()
    layout.root.chmod(0o755)
    layout.write(cluster)
    assert layout.root.stat().st_mode & 0o777 == 0o700


def test_a_creation_that_a_power_cut_interrupted_can_be_repeated(tmp_path):
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1" / "node.json.new").write_bytes(bytes(100))
    layout, cluster = create_cluster(tmp_path)
    assert config(layout, "n1").cluster_id == cluster.cluster_id


@pytest.mark.parametrize("is_new", [True, False])
def test_only_a_new_cluster_is_evened_out_and_its_nodes_agree_with_the_launcher(tmp_path, is_new):
    layout, cluster = Layout(tmp_path), new_cluster(6, 3, 12, [], range(7001, 7007))
    if not is_new:
        cluster.placement = msgspec.UNSET
    layout.create(cluster)
    first = config(layout, "n6").first_map()
    assert first.shards == layout.read().first_map().shards
    assert (set(loads(first).values()) == {6}) == is_new


def test_unknown_rules_of_placement_are_refused(tmp_path):
    layout, cluster = Layout(tmp_path), new_cluster(1, 1, 1, [], [7001])
    cluster.placement = 2
    layout.create(cluster)
    for read in (layout.read, lambda: config(layout, "n1")):
        with pytest.raises(TenfoldError, match="placement: 2, must be 0 to 1"):
            read()
