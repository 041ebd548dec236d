"""`restore --check` tells from the file alone what a restored cluster would lack."""

import json

import pytest

from tests.process.command import tenfold


def check(path, *options, expect):
    result = tenfold("restore", "--check", str(path), "--json", "--dir", str(path.parent / "new"), *options)
    assert result.returncode == expect, result
    assert list(path.parent.iterdir()) == [path]
    return json.loads(result.stdout or "null"), result.stderr.decode()


def test_a_backup_is_complete_without_garbage_and_spare_fragments(sample, tmp_path):
    without = [*sample.files_by_key["deleted"][:2], sample.files_by_key["split"][0]]
    document, errors = check(sample.write(tmp_path / "backup", without=without), expect=0)
    assert (document["complete"], document["lost_objects"]) == (True, [])
    assert "warning" not in errors


def test_the_objects_that_a_backup_lacks_are_named(sample, tmp_path):
    without = [*sample.files_by_key["split"][:2], *sample.files_by_key["unfinished"]]
    document, errors = check(sample.write(tmp_path / "backup", without=without, with_keys=False), expect=1)
    lost = [(name["key"], "upload" in name) for name in document["lost_objects"]]
    assert lost == [("split", False), ("unfinished", True), ("encrypted", False)]
    assert not document["complete"] and "coded/split" in errors


def test_damage_in_a_chunk_file_is_found(sample, tmp_path):
    path = sample.write(tmp_path / "backup", with_keys=False)
    content = bytearray(path.read_bytes())
    content[-14] ^= 1  # The end frame has 13 bytes.
    path.write_bytes(content)
    assert "is damaged" in check(path, expect=1)[1]


@pytest.mark.parametrize(("nodes", "degraded"), [("2", 1), ("3", 0)])
def test_too_few_nodes_for_a_coding_are_reported(sample, tmp_path, nodes, degraded):
    document, errors = check(sample.write(tmp_path / "backup"), "--nodes", nodes, expect=0)
    assert document["degraded_objects"]["count"] == degraded
    assert ("can survive no lost node: coded/split" in errors) == bool(degraded)
