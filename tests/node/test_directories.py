"""A node whose directory is a link to another disk finds its cluster's files."""

from pathlib import Path

import pytest

from tenfold.extensions.postgres.engine.sockets import peer_of, peer_socket
from tenfold.node import directories


@pytest.mark.parametrize("is_linked", [False, True])
def test_a_node_finds_its_peers_even_after_the_cluster_has_moved(tmp_path, monkeypatch, is_linked):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(directories.CLUSTER_DIRECTORY_VARIABLE, "/inherited")
    node = tmp_path / "cluster/n1"
    node.mkdir(parents=True)
    if is_linked:
        node.symlink_to(node.rename(tmp_path / "disk"))
    directories.enter_node_directory(node)
    moved = node.parent.rename(tmp_path / "moved")

    assert directories.current_node_directory() == moved / "n1"
    assert Path(peer_socket("n2", "socket")).resolve() == moved / "n2/postgres/socket"
    assert peer_of(peer_socket("n2", "socket")) == "n2"
