"""The backup file: what is written is read back, and any damage is refused."""

import errno
import random
import stat
from pathlib import Path
from unittest.mock import Mock

import pytest

from tenfold.cluster.errors import Code, InvalidArgument, TenfoldError
from tenfold.cluster.ports import StorageFailed
from tenfold.node.backup.file_format import (
    MAGIC,
    ChunkHeading,
    Manifest,
    ShardHeading,
    read_backup,
    write_backup,
)

MANIFEST = Manifest(1, "00" * 16, 1, 1, [""], None, 1, None)
SECTIONS = [(ShardHeading(1, 7, 2, 900), [b"first", b"second"]), (ChunkHeading("1-1-1.0"), [b"block"])]


@pytest.fixture
def backup(tmp_path):
    path = tmp_path / "cluster.backup"
    with write_backup(path, MANIFEST) as writer:
        for heading, pieces in SECTIONS:
            with writer.section(heading):
                for piece in pieces:
                    writer.write(piece)
    return path


def read_all(path):
    with read_backup(path) as reader:
        return [(heading, list(data)) for heading, data in reader.sections()]


def refusal(path):
    with pytest.raises(TenfoldError) as refused, read_backup(path) as reader:
        for section in reader.sections():
            list(section.data)
    assert refused.value.code is Code.CONDITION_FAILED
    return refused.value.message


def test_sections_are_read_back_and_only_the_owner_can_read_the_file(backup):
    assert read_all(backup) == SECTIONS
    assert stat.S_IMODE(backup.stat().st_mode) == 0o600


def test_data_that_is_not_read_is_skipped(backup):
    with read_backup(backup) as reader:
        assert [section.heading for section in reader.sections()] == [heading for heading, _ in SECTIONS]


@pytest.mark.long
def test_a_flipped_bit_in_any_byte_is_refused(backup):
    content = backup.read_bytes()
    for offset in range(len(content)):
        for bit in (0x01, 0x04, 0x80):
            backup.write_bytes(content[:offset] + bytes([content[offset] ^ bit]) + content[offset + 1 :])
            refusal(backup)


def test_a_file_that_is_cut_off_anywhere_is_called_truncated(backup):
    content = backup.read_bytes()
    for length in range(1, len(content)):
        backup.write_bytes(content[:length])
        assert "is truncated" in refusal(backup)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda content: b"", "is empty"),
        (lambda content: content + b"more", "unexpected data after its end"),
        (lambda content: content.replace(b"\n", b"\r\n"), "compressed or converted"),
        (lambda content: MAGIC + b"\0\0\0\2" + content[len(MAGIC) + 4 :], "has format 2"),
    ],
)
def test_the_error_names_what_is_wrong_with_the_file(backup, change, problem):
    backup.write_bytes(change(backup.read_bytes()))
    assert problem in refusal(backup)


def test_a_section_that_fails_is_left_out(tmp_path):
    with write_backup(tmp_path / "backup", MANIFEST) as writer:
        with pytest.raises(TimeoutError), writer.section(ChunkHeading("1-1-1.0")):
            writer.write(b"half of it" * 100)
            raise TimeoutError
        with writer.section(ChunkHeading("2-2-2.0")):
            writer.write(b"all")
    assert read_all(tmp_path / "backup") == [(ChunkHeading("2-2-2.0"), [b"all"])]


def test_a_failed_backup_keeps_the_earlier_one_and_leaves_no_file(backup):
    with pytest.raises(TimeoutError), write_backup(backup, MANIFEST):
        raise TimeoutError
    assert read_all(backup) == SECTIONS
    assert list(backup.parent.iterdir()) == [backup]


def test_a_full_disk_is_reported_with_the_name_of_the_file(backup):
    with pytest.raises(StorageFailed, match=f"{backup.name}: No space"), write_backup(backup, MANIFEST):
        raise OSError(errno.ENOSPC, "No space left on device")


def test_a_dash_is_not_taken_for_a_file_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidArgument, match="stdout"), write_backup(Path("-"), MANIFEST):
        pass


def test_a_file_that_is_not_a_backup_is_never_replaced(tmp_path):
    notes = tmp_path / "notes.txt"
    notes.write_text("keep me")
    with pytest.raises(InvalidArgument, match="is not a backup"), write_backup(notes, MANIFEST):
        pass
    assert notes.read_text() == "keep me"


def test_the_file_of_a_killed_backup_is_removed_but_not_that_of_a_running_one(backup):
    abandoned = backup.with_name(f"{backup.name}.killed.partial")
    abandoned.write_bytes(backup.read_bytes()[:-1])
    unrelated = backup.with_name(f"{backup.name}.download.partial")
    unrelated.write_text("keep me")
    with write_backup(backup, MANIFEST) as running:
        with running.section(ChunkHeading("1-1-1.0")):
            running.write(random.Random(1).randbytes(1 << 20))  # more than the file's buffer holds
        with write_backup(backup, MANIFEST):
            pass
    assert [heading for heading, _ in read_all(backup)] == [ChunkHeading("1-1-1.0")]
    assert set(backup.parent.iterdir()) == {backup, unrelated}


def test_a_directory_is_neither_replaced_nor_deleted(backup):
    directory = backup.with_name(f"{backup.name}.folder.partial")
    directory.mkdir()
    with pytest.raises(InvalidArgument, match="is not a backup"), write_backup(directory, MANIFEST):
        pass
    with write_backup(backup, MANIFEST):
        pass
    assert directory.is_dir()


def test_a_path_that_cannot_be_used_is_an_invalid_argument(backup, monkeypatch):
    missing = backup.parent / "missing" / "backup"
    with pytest.raises(InvalidArgument, match="cannot create a file in"), write_backup(missing, MANIFEST):
        pass
    with pytest.raises(InvalidArgument, match="does not exist"):
        read_all(missing)
    with pytest.raises(InvalidArgument, match="is not a regular file"):
        read_all(backup.parent)
    with monkeypatch.context() as patched, pytest.raises(InvalidArgument, match=r"cannot read .*: Permission denied"):
        patched.setattr(Path, "open", Mock(side_effect=OSError(errno.EACCES, "Permission denied")))
        read_all(backup)


def test_without_hard_links_an_incomplete_backup_is_written_but_replaces_nothing(backup, monkeypatch):
    monkeypatch.setattr("os.link", Mock(side_effect=OSError(errno.EPERM, "Operation not permitted")))
    with pytest.raises(FileExistsError), write_backup(backup, MANIFEST) as writer:
        writer.may_replace = False
    with write_backup(backup.with_name("new"), MANIFEST) as writer:
        writer.may_replace = False
    assert read_all(backup) == SECTIONS and read_all(backup.with_name("new")) == []
