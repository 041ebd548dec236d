"""The pytest plugin, as another project gets it through the entry point in pyproject.toml."""

import os
import re
import signal
import subprocess
from pathlib import Path

import psutil
import pytest

from tests.extensions.explorer.process.pytest_project.project import PYTEST, Project
from tests.process.command import LIMIT_S, is_alive, wait_until

USER_TESTS = Path(__file__).with_name("pytest_project") / "user_tests.py"


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_a_run_that_does_not_use_the_fixture_imports_next_to_nothing(project):
    project.write(
        "import sys\n"
        "def test_modules():\n"
        "    ours = sorted(name for name in sys.modules if name.partition('.')[0] == 'tenfold')\n"
        "    explorer_plugin = 'tenfold.extensions.explorer.in_process.pytest_plugin.plugin'\n"
        "    others = [name for name in ours if name not in explorer_plugin]\n"
        "    core = ['tenfold.cluster', 'tenfold.cluster.extensions', 'tenfold.cluster.version']\n"
        "    assert others == [*core, 'tenfold.extensions.explorer.pytest_plugin', 'tenfold.pytest_plugin']\n"
        "    assert not {'grpc', 'google.protobuf', 'msgspec', 'psutil', 'typer'} & sys.modules.keys()\n"
        "    import tenfold.cluster.errors\n"
        "    assert '@pytest_ar' not in vars(tenfold.cluster.errors), 'its assertions were rewritten'\n"
    )
    assert "1 passed in" in project.run("-W", "error", "-p", "no:asyncio")


@pytest.mark.long
def test_each_test_gets_the_same_cluster_healed_and_empty(project):
    project.write(USER_TESTS.read_text(), "tenfold_shards = 2")
    output = project.run()
    assert "1 failed, 5 passed, 2 errors in" in output, output
    assert len(set((project.root / "directories").read_text().splitlines())) == 1
    assert project.left_behind() == []

    assert re.search(
        r"Tenfold faults.*\n.* s  lose-reply sqs.*\n.*hit on n\d: SendMessage jobs.*\n.* s  kill n3", output
    )
    assert "latency" not in output, "the report has only the faults of its own test"
    assert "the marker `tenfold`: Object contains unknown field `node`; the options are nodes," in output
    assert "cannot start Tenfold: nodes: 0" in output


@pytest.mark.long
def test_a_client_that_was_created_on_import_does_not_reach_the_real_service(project):
    project.write(USER_TESTS.with_name("early_clients.py").read_text(), "tenfold_nodes = 1\ntenfold_protocols = sqs")
    output = project.run("-rfE")
    outcomes = re.findall(r"^(FAILED|ERROR) test_user.py::test_(\w+)", output, re.MULTILINE)
    assert outcomes == [
        ("FAILED", "on_an_open_connection"),
        ("FAILED", "on_a_new_connection"),
        ("FAILED", "that_asks_for_the_fixture_late"),
        ("ERROR", "with_an_earlier_fixture"),
        ("ERROR", "with_a_later_teardown"),
    ], output
    assert "3 failed, 4 passed, 2 errors in" in output and "Tenfold stopped a request to localhost" in output, output


@pytest.mark.extended
def test_each_xdist_worker_has_its_own_cluster(project):
    project.write(
        "import os, pathlib, pytest\n"
        "@pytest.mark.parametrize('number', range(2))\n"
        "def test_count(tenfold, number):\n"
        "    assert tenfold.client.kv.increment('tests') == 1\n"
        "    pathlib.Path('ran', os.environ['PYTEST_XDIST_WORKER'] + tenfold.layout.root.name).touch()\n",
        "tenfold_nodes = 1",
    )
    (project.root / "ran").mkdir()
    assert "4 passed in" in project.run("-n", "2", "--dist", "each")
    assert len({path.name.removeprefix("gw0").removeprefix("gw1") for path in (project.root / "ran").iterdir()}) == 2
    assert project.left_behind() == []


@pytest.mark.long
@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGKILL], ids=["Ctrl-C", "SIGKILL"])
def test_nothing_is_left_after_a_signal_even_with_a_paused_postgres(project, signal_number):
    project.write(
        "import os, pathlib, time, psycopg\n"
        "def test_hangs(tenfold):\n"
        "    psycopg.connect(os.environ['DATABASE_URL']).close()\n"
        "    tenfold.pause('n1')\n"
        "    pathlib.Path('started').touch()\n"
        "    time.sleep(600)\n",
        "tenfold_nodes = 1",
    )
    process = subprocess.Popen(PYTEST, cwd=project.root, env=project.environment, start_new_session=True)
    try:
        wait_until(lambda: (project.root / "started").exists() or process.poll() is not None, "the test never started")
        descendants = psutil.Process(process.pid).children(recursive=True)
        assert "postgres" in [descendant.name() for descendant in descendants]
        os.killpg(process.pid, signal_number)
        process.wait(LIMIT_S)
    finally:
        process.kill()
        process.wait()
    wait_until(lambda: not any(is_alive(descendant.pid) for descendant in descendants), "a process is left")
    assert project.left_behind() == []
