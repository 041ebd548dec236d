"""A node whose directory is a link to another disk finds its cluster's files."""

import pytest

from tenfold.node import directories
from tests.node.moved_cluster import enter_node_and_move_cluster


@pytest.mark.parametrize("is_linked", [False, True])
def test_a_node_finds_its_directory_even_after_the_cluster_has_moved(tmp_path, monkeypatch, is_linked):
    moved = enter_node_and_move_cluster(tmp_path, monkeypatch, is_linked)
    assert directories.current_node_directory() == moved / "n1"
