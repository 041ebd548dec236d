"""The file of master keys."""

import os

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.master_keys import MasterKeys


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
    for offset, byte in enumerate(intact):
        path.write_bytes(intact[:offset] + bytes([byte ^ 1]) + intact[offset + 1 :])
        with pytest.raises(TenfoldError, match="master-keys is damaged"):
            MasterKeys(path).new()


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
