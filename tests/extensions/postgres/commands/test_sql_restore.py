"""What `tenfold sql load` asks of pg_restore, which is replaced by a script."""

import io
import sys
from pathlib import Path

import pytest

from tenfold.extensions.postgres.commands import restore

TABLE_ENTRY = "2; 1259 1 TABLE public orders tenfold\n"
BACKUP = "1; 3079 2 EXTENSION - vector \n" + TABLE_ENTRY
PG_RESTORE = """#!/bin/sh
case "$*" in
    --list*) /bin/cat "$2" ;;
    *--use-list=/dev/stdin*) /bin/cat > "$RESTORED" ;;
    *) echo everything > "$RESTORED" ;;
esac
"""
"""Treats a backup as its own list of entries, and records which of them it is asked to restore."""


@pytest.mark.parametrize("from_stdin", [False, True])
@pytest.mark.parametrize(
    ("option", "expected"),
    [("--clean", TABLE_ENTRY), ("-cv", TABLE_ENTRY), ("-vc", TABLE_ENTRY), ("-tcustomers", "everything\n")],
)
def test_clean_spares_the_preinstalled_extensions(tmp_path, monkeypatch, from_stdin, option, expected):
    program, backup, restored = tmp_path / "pg_restore", tmp_path / "backup", tmp_path / "restored"
    program.write_text(PG_RESTORE)
    program.chmod(0o700)
    backup.write_text(BACKUP)
    monkeypatch.setattr(restore, "find_program", lambda name: str(program))
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(BACKUP.encode())))
    file = Path("-") if from_stdin else backup
    assert restore.restore_backup(file, "", [option], {"RESTORED": str(restored)}) == 0
    assert restored.read_text() == expected
