"""The paths of the sockets through which the servers of one host reach each other."""

from pathlib import Path

import pytest

from tenfold.extensions.postgres.engine.sockets import peer_of, peer_socket
from tests.node.moved_cluster import enter_node_and_move_cluster


@pytest.mark.parametrize("is_linked", [False, True])
def test_a_node_finds_its_peers_even_after_the_cluster_has_moved(tmp_path, monkeypatch, is_linked):
    moved = enter_node_and_move_cluster(tmp_path, monkeypatch, is_linked)
    assert Path(peer_socket("n2", "socket")).resolve() == moved / "n2/postgres/socket"
    assert peer_of(peer_socket("n2", "socket")) == "n2"
