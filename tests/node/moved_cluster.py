"""Enters a node's directory, and then moves its cluster."""

from tenfold.node import directories


def enter_node_and_move_cluster(tmp_path, monkeypatch, is_linked):
    """Return the cluster's new directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(directories.CLUSTER_DIRECTORY_VARIABLE, "/inherited")
    node = tmp_path / "cluster/n1"
    node.mkdir(parents=True)
    if is_linked:
        node.symlink_to(node.rename(tmp_path / "disk"))
    directories.enter_node_directory(node)
    return node.parent.rename(tmp_path / "moved")
