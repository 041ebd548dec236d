"""What `tenfold doctor` says about Postgres."""

from pathlib import Path

from tenfold.extensions.postgres.engine import programs
from tenfold.node.doctor import checks as doctor


def test_postgres_is_optional_and_is_found_as_a_node_finds_it(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(programs, "PACKAGE_FOLDERS", ())
    state, detail = doctor._check_programs("postgres", tmp_path)
    assert state == doctor.ABSENT and "apt install postgresql" in detail
    monkeypatch.setattr(programs, "find", lambda _: programs.Programs(Path("/opt/pg"), 17))
    assert doctor._check_programs("postgres", tmp_path) == (doctor.OK, "version 17 in /opt/pg")
