"""Only a folder that is really there shows that a stopped node lacks a file."""

from tenfold.cluster.local.layout import Layout
from tenfold.cluster.local.stopped_files import FilesOfStoppedNode


def test_a_folder_that_is_missing_or_not_mounted_may_have_any_file(tmp_path):
    files = FilesOfStoppedNode(Layout(tmp_path), "n1")
    assert "file" in files
    (tmp_path / "n1").mkdir()
    assert "file" in files
    (tmp_path / "n1/incarnation").touch()
    assert "file" not in files
    (tmp_path / "n1/chunks").symlink_to(tmp_path / "disk")
    assert "file" in files
    (tmp_path / "disk").mkdir()
    (tmp_path / "disk/file").touch()
    assert "file" in files and "other" not in files
