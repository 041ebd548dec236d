"""The ordinary runs of `pytest --tenfold-explore`, whose requests do not wait for the explorer."""

import re

import pytest

from tests.extensions.explorer.process.pytest_project.project import Project
from tests.process.pytest_results import results

APP = """import os, psycopg, redis

store = redis.Redis.from_url(os.environ["REDIS_URL"])
pooled = psycopg.connect(os.environ["DATABASE_URL"], dbname="app")

def add_notes():
    for _ in range(100):
        pooled.execute("insert into notes values ('a')")
        store.incr("notes")
        pooled.execute("insert into notes values ('b')")
        store.incr("notes")
"""
TESTS = """import os, app, pytest

@pytest.fixture(autouse=True)
def table():
    app.pooled.execute("create table if not exists notes (text text)")
    app.pooled.commit()

@pytest.mark.parametrize("number", range(2))
def test_notes(number):
    app.add_notes()  # This leaves its transaction open.
    assert app.pooled.execute("select count(*), current_setting('fsync') from notes").fetchone() == (200, "off")

def test_refused():
    app.store.register_script("return 1")()  # Its first attempt gets NOSCRIPT.
    try:
        app.store.lpush("a", 1)
        app.store.incr("a")
    except Exception:
        pass
    assert False

@pytest.mark.parametrize("number", range(3))
def test_only_postgres(number):
    app.pooled.execute("insert into notes values ('c')")
    app.pooled.commit()
    assert app.pooled.execute("select count(*) from notes").fetchone() == (1,)

def test_redis_was_restored_before():
    assert app.store.keys() == []
"""
CONFTEST = """from tenfold.extensions.explorer.in_process.pytest_plugin.observer import Observer

note_request = Observer.note_request

def note_and_count(self, probe):
    print(file=open("probes.txt", "a"))
    return note_request(self, probe)

Observer.note_request = note_and_count
"""
SETUP = 'psql "$DATABASE_URL" -c "create database app"'


@pytest.mark.long
def test_requests_keep_their_lines_without_waiting_and_a_pool_survives_each_restore(tmp_path):
    project = Project(tmp_path)
    project.write(TESTS)
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    output = project.run("--tenfold-explore", "--tenfold-budget=1ms", f"--tenfold-setup={SETUP}")
    tests = results(output)
    assert "1 failed, 6 passed" in output, output
    sites = {re.sub(r" \(\w+\)| in .*", "", site) for site in tests["notes[1]"]["sites"]}
    assert sites == {"INSERT at app.py:8", "INCRBY at app.py:9", "INSERT at app.py:10", "INCRBY at app.py:11"}
    assert len((tmp_path / "probes.txt").read_text()) == 9, "one for each connection of each test"
    (note,) = tests["refused"]["notes"]
    assert "INCRBY a 1" in note and "WRONGTYPE" in note and "test_user.py:17" in note
    for stage in ("starting a cluster", "running the setup", "first run: test 1 of 7"):
        assert f"Tenfold: {stage}" in output
