"""Inspecting a chunk file neither lists nor changes the folder of its node."""

import os
from unittest.mock import Mock, patch

from tenfold.chaos.nemesis.blob_files import ChunkInspector
from tenfold.node.storage.chunks import TEMPORARY_MARK

NAME = "1-1a2d3fb4480-cf2c96e7cc147621.0"


def test_an_inspection_touches_only_its_own_file(tmp_path, monkeypatch):
    monkeypatch.setattr(ChunkInspector, "folder", lambda _, node: tmp_path)
    unfinished = tmp_path / f"{NAME}{TEMPORARY_MARK}0"
    unfinished.write_bytes(b"data")
    inspector = ChunkInspector(Mock(), Mock(), Mock())
    with patch("os.listdir", wraps=os.listdir) as listdir:
        assert not inspector._is_intact_on_disk("n1", NAME)
    assert unfinished.exists() and not listdir.called
