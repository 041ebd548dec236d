"""Which Postgres installation of the host is run."""

import pytest

from tenfold.extensions.postgres.engine import programs


@pytest.fixture
def host(tmp_path, monkeypatch):
    """A host with Postgres 9, 15 and 17 in packages, and 16 on PATH."""
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("pwd.getpwuid", {0: "root", 1000: "ada"}.__getitem__)
    monkeypatch.setattr(programs, "PACKAGE_FOLDERS", (f"{tmp_path}/packages/*/bin",))
    for major, folder in [
        (9, "packages/9.6/bin"),
        (15, "packages/15/bin"),
        (17, "packages/17/bin"),
        (16, "on_path/bin"),
    ]:
        (tmp_path / folder).mkdir(parents=True)
        for name in programs.REQUIRED_PROGRAMS:
            program = tmp_path / folder / name
            program.write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {major}.4 (Debian {major}.4-1)'\n")
            program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "on_path" / "bin"))
    return tmp_path


def test_the_postgres_on_path_is_preferred_to_the_newest_package(host, monkeypatch):
    assert programs.find(host) == (host / "on_path/bin", 16)
    monkeypatch.setenv("PATH", "")
    assert programs.find(host) == (host / "packages/17/bin", 17)
    (host / "packages/17/bin/initdb").unlink()
    assert programs.find(host).major == 15


def test_databases_are_run_by_the_version_that_wrote_them(host):
    version_file = host / "n2" / programs.DATA / "PG_VERSION"
    version_file.parent.mkdir(parents=True)
    version_file.write_text("15\n")
    assert programs.find(host).major == 15
    version_file.write_text("14\n")
    with pytest.raises(LookupError, match="created by Postgres 14; install postgresql-14"):
        programs.find(host)


def test_one_damaged_version_file_is_outvoted(host):
    for folder, version in ((".", "14"), ("base/1", "15"), ("base/5", "15")):
        (host / "n1" / programs.DATA / folder).mkdir(parents=True)
        (host / "n1" / programs.DATA / folder / "PG_VERSION").write_text(version)
    assert programs.find(host).major == 15


def test_a_host_without_postgres_gets_an_error_that_says_what_to_install(host, monkeypatch):
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(programs, "PACKAGE_FOLDERS", (f"{host}/packages/9*/bin",))
    with pytest.raises(LookupError, match=r"14 or later.*apt install postgresql"):
        programs.find(host)


def test_root_needs_an_installation_that_the_user_nobody_can_access(host, monkeypatch):
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(programs, "PACKAGE_FOLDERS", ())
    (host / "on_path").chmod(0o700)
    with pytest.raises(LookupError, match=r"the user nobody, who cannot access "):
        programs.find(host)


def test_a_user_without_a_name_is_refused_because_initdb_would_fail(host, monkeypatch):
    monkeypatch.setattr("os.geteuid", lambda: 1234)
    with pytest.raises(LookupError, match=r"user ID 1234, which has no name; add it to /etc/passwd"):
        programs.find(host)
