"""The file of master keys."""

import errno
import os

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local import master_keys
from tenfold.cluster.local.master_keys import MasterKeys

COPIES = ("master-keys", "master-keys.twin")


def test_keys_are_read_from_a_file_that_was_restored_without_its_modification_time(tmp_path):
    path = tmp_path / "master-keys"
    key, sealed, name = MasterKeys(path).new()
    os.utime(path, (0, 0))
    assert MasterKeys(path).open(sealed, name) == key


@pytest.mark.parametrize("change", [MasterKeys.renew, lambda keys: keys.remove(["old"])], ids=["renew", "remove"])
def test_a_dangling_link_is_not_followed_to_create_a_new_file(tmp_path, change):
    path, target = tmp_path / "master-keys", tmp_path / "unmounted"
    path.symlink_to(target)
    with pytest.raises(TenfoldError, match="master-keys links to"):
        change(MasterKeys(path))
    assert not target.exists()


def test_a_flipped_bit_anywhere_is_named_and_encrypts_nothing(tmp_path):
    path = tmp_path / "master-keys"
    MasterKeys(path).new()
    intact = path.read_bytes().strip()
    (tmp_path / "master-keys.twin").unlink()
    for offset, byte in enumerate(intact):
        path.write_bytes(intact[:offset] + bytes([byte ^ 1]) + intact[offset + 1 :])
        with pytest.raises(TenfoldError, match="master-keys is damaged"):
            MasterKeys(path).new()


@pytest.mark.parametrize("copy", COPIES)
@pytest.mark.parametrize("damage", ["deleted", "empty", "flipped", "older"])
def test_damage_to_one_copy_loses_no_key_and_is_repaired(tmp_path, copy, damage):
    path = tmp_path / "master-keys"
    MasterKeys(path).new()
    older = path.read_bytes()
    MasterKeys(path).renew()
    plain, sealed, name = MasterKeys(path).new()
    intact = path.read_bytes()
    (tmp_path / copy).unlink()
    if damage != "deleted":
        (tmp_path / copy).write_bytes({"empty": b"", "flipped": b"1" + intact[1:], "older": older}[damage])
    assert name in MasterKeys(path).read_with_strays()
    assert MasterKeys(path).open(sealed, name) == plain
    assert [(tmp_path / copy).read_bytes() for copy in COPIES] == [intact, intact]


def test_a_removed_key_is_in_neither_copy(tmp_path):
    keys = MasterKeys(tmp_path / "master-keys")
    [old] = keys.names
    keys.renew()
    keys.remove([old])
    assert [old in (tmp_path / copy).read_text() for copy in COPIES] == [False, False]


def test_a_restored_file_and_a_key_that_was_created_meanwhile_both_stay(tmp_path):
    (tmp_path / "saved").mkdir()
    keys, saved = MasterKeys(tmp_path / "master-keys"), MasterKeys(tmp_path / "saved/master-keys")
    saved.renew()
    data_keys = [keys.new(), saved.new()]
    (tmp_path / "saved/master-keys").replace(tmp_path / "master-keys")
    assert all(keys.open(sealed, name) == plain for plain, sealed, name in data_keys)


def test_copies_that_differ_in_a_key_without_a_checksum_are_both_kept(tmp_path):
    contents = [f"old {digit * 64}\n" for digit in "01"]
    for copy, content in zip(COPIES, contents, strict=True):
        (tmp_path / copy).write_text(content)
    with pytest.raises(TenfoldError, match="differ in the key old"):
        MasterKeys(tmp_path / "master-keys").new()
    assert [(tmp_path / copy).read_text() for copy in COPIES] == contents


def test_the_twin_follows_the_file_to_another_disk(tmp_path):
    path, target = tmp_path / "master-keys", tmp_path / "disk/keys"
    plain, sealed, name = MasterKeys(path).new()
    target.parent.mkdir()
    path.symlink_to(path.rename(target))
    MasterKeys(path).new()
    assert sorted(os.listdir(tmp_path)) == ["disk", "master-keys"]
    target.unlink()
    assert MasterKeys(path).open(sealed, name) == plain and path.is_symlink() and target.exists()


def test_keys_stay_usable_while_the_twin_cannot_be_written(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    keys = MasterKeys(tmp_path / "master-keys")
    plain, sealed, name = keys.new()
    (tmp_path / "master-keys.twin").unlink()
    with monkeypatch.context() as full_disk:
        full_disk.setattr(master_keys, "replace_file", fail)
        assert keys.open(sealed, name) == plain
    assert keys.open(sealed, name) == plain and (tmp_path / "master-keys.twin").exists()


def test_a_key_beside_a_linked_node_is_adopted_and_does_not_hinder_a_rotation(tmp_path):
    (tmp_path / "disk/n1").mkdir(parents=True)
    (tmp_path / "disk/n1/node.json").touch()
    (tmp_path / "n1").symlink_to("disk/n1")
    plain, sealed, stray = MasterKeys(tmp_path / "disk/master-keys").new()
    keys = MasterKeys(tmp_path / "master-keys")
    [own] = keys.names
    assert list(keys.read_with_strays()) == [stray, own]
    assert keys.open(sealed, stray) == plain
    assert keys.names == [stray, own]
    keys.renew()
    assert keys.names[:-1] == [stray, own]
