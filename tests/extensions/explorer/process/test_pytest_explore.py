"""`pytest --tenfold-explore` on a project with planted bugs."""

import json
import shlex
import socket
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tenfold.cluster.local.free_ports import free_ports
from tenfold.cluster.protocols import STANDARD_PORTS
from tenfold.extensions.explorer.pytest_explore.replay_file import read_replay
from tests.extensions.explorer.process.pytest_project.project import Project
from tests.process.pytest_results import results

SOURCES = Path(__file__).with_name("pytest_project")
APP = (SOURCES / "explored_app.py").read_text()
EXPLORE = ("--tenfold-explore", "--tenfold-faults=lose-reply")


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path)
    project.write((SOURCES / "explored_tests.py").read_text(), "tenfold_nodes = 1")
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "conftest.py").write_text("import app\n")
    return project


def line_of(code):
    line = APP[: APP.index(code)].count("\n") + 1
    return f"app.py:{line}"


def place_of(code):
    return f"{line_of(code)} in"


@pytest.mark.extended
def test_planted_bugs_fail_their_tests_with_their_lines_and_nothing_else_does(project):
    output = project.run(*EXPLORE, "-k", "not hang", "--junitxml=junit.xml")
    tests = results(output)
    bugs = {
        "deposit": "update_item",
        "weakly": 'incr("visits")',
        "subtest": "rpush",
        "async": 'incr("votes")',
        "postgres": "INSERT",
    }
    cases = list(ElementTree.parse(project.root / "junit.xml").iter("testcase"))
    failures = {case.get("name")[5:]: failure.text for case in cases for failure in case.iter("failure")}
    assert failures.keys() == bugs.keys(), output
    for name, code in bugs.items():
        assert place_of(code) in failures[name]
    assert len(cases) == len(tests)
    assert "5 failed, 10 passed" in output
    assert {name: test["status"] for name, test in tests.items() if test["status"] != "explored"} == {
        "offline": "no_requests",
        "rename[b]": "shared",
        "exactly": "shared",
        "global_state": "unrepeatable",
        "opted_out": "excluded",
        "own_faults": "excluded",
    }
    assert tests["offline"]["runs"] == tests["rename[b]"]["runs"] == 1
    assert [tests[name]["gave_up"] for name in ("spared_setup", "status", "thread")] == [1, 1, 1]
    assert project.left_behind() == []

    (finding,) = tests["deposit"]["findings"]
    output = project.run("--tenfold-replay", finding["replay"])
    assert "1 failed in" in output and "{'N': '15'}" in output and place_of("update_item") in output, output

    (project.root / "app.py").write_text("\n\n" + APP)
    (project.root / "accepted.txt").write_text(" ".join(finding["ids"]))
    output = project.run(*EXPLORE, "-k", "deposit", "--tenfold-accepted=accepted.txt")
    assert project.exit_code == 0 and f"accepted {finding['ids'][0]}" in output, output


@pytest.mark.long
def test_a_doubled_write_that_no_assertion_sees_is_a_finding_and_replays(project):
    tests = results(project.run(*EXPLORE, "-k", "weakly or rename"))
    (finding,) = tests["weakly"]["findings"]
    assert 'visits is "2" instead of "1", and the test passes' in finding["summary"]
    assert (finding["cause"], tests["rename[a]"]["findings"]) == ("non-idempotent-retry", [])
    assert "1 failed in" in project.run("--tenfold-replay", finding["replay"])


@pytest.mark.extended
def test_a_marker_alone_explores_its_test_under_xdist(project):
    (project.root / "conftest.py").unlink()
    project.write(
        "import os, pytest\n"
        "@pytest.mark.tenfold_explore(faults='lose-reply', strict=True)\n"
        "def test_marked():\n"
        "    import app\n"
        "    app.save()\n"
        "def test_other():\n"
        "    assert os.environ['REDIS_URL'] == 'redis://the-users-own'\n"
    )
    output = project.run("-n", "1")
    assert "1 failed, 1 passed" in output and "verdict: violation: 1 finding" in output, output


@pytest.mark.extended
def test_workers_of_xdist_report_findings_and_interrupt_a_hang(project):
    output = project.run(*EXPLORE, "-n", "2", "-k", "hang or exactly", "--tenfold-timeout=5s")
    tests = results(output)
    assert "the test hangs" in tests["hang"]["findings"][0]["summary"]
    assert "runs into its own first attempt" in tests["hang"]["findings"][0]["summary"]
    assert "2 failed in" in output
    assert project.left_behind() == []


@pytest.mark.extended
def test_tests_run_once_after_the_budget_and_no_plan_is_no_success(project):
    output = project.run(*EXPLORE, "-k", "TestCount", "--tenfold-budget=1ms")
    assert results(output)["exactly"]["runs"] == 1
    assert project.exit_code == 2 and "2 passed" in output and "the budget ended first" in output, output
    assert output.partition("2 passed")[2].splitlines()[1].startswith("incomplete: "), output


@pytest.mark.long
def test_a_wrong_option_is_refused_before_anything_starts(project):
    assert "a test cannot be crashed" in project.run("--tenfold-explore", "--tenfold-faults=crash")
    assert project.exit_code == pytest.ExitCode.USAGE_ERROR


@pytest.mark.long
def test_standard_ports_serve_a_fixed_address_and_never_reach_another_server(project):
    ports = dict(zip(STANDARD_PORTS, free_ports(len(STANDARD_PORTS)), strict=True))  # The real ones may be in use.
    (project.root / "site/sitecustomize.py").write_text(
        f"from tenfold.cluster.local import free_ports\nfree_ports.STANDARD_PORTS = {ports}\n"
    )
    (project.root / "conftest.py").write_text("open('imported', 'w').close()\n")
    project.write(f"import redis\ndef test_n():\n    assert redis.Redis(port={ports['redis']}).incr('n') == 1\n")
    options = ("--tenfold-standard-ports",)
    assert "needs --tenfold-explore" in project.run(*options)
    assert "cannot share ports" in project.run(*options, *EXPLORE, "-n", "2")
    with socket.create_server(("127.0.0.1", ports["redis"])):
        assert "(redis) is in use" in project.run(*options, *EXPLORE)
    assert not (project.root / "imported").exists()
    (finding,) = results(project.run(*options, *EXPLORE))["n"]["findings"]
    assert read_replay(Path(finding["replay"])).standard_ports
    assert project.left_behind() == []


@pytest.mark.extended
def test_tests_with_a_cluster_of_their_own_leave_no_data_of_shared_fixtures(project):
    project.write(
        "import app, pytest\n"
        "@pytest.fixture(scope='session', autouse=True)\n"
        "def seed():\n"
        "    assert app.cache.incr('seeded') == 1\n"
        "def test_offline(): pass\n"
        "@pytest.mark.tenfold(nodes=1)\n"
        "def test_own(): pass\n"
        "def test_explored():\n"
        "    app.rename('a')\n"
    )
    output = project.run(*EXPLORE)
    assert project.exit_code == 0 and "3 passed" in output, output


@pytest.mark.extended
def test_neither_xfail_nor_a_thread_that_always_dies_hides_a_finding(project):
    project.write(
        "import app, pytest, threading\n"
        "def test_thread():\n"
        "    thread = threading.Thread(target=lambda: 1 / 0)\n"
        "    thread.start()\n"
        "    thread.join()\n"
        "    app.count()\n"
        "    assert app.cache.get('visits') == b'1'\n"
        "@pytest.mark.xfail(raises=KeyError)\n"
        "def test_xfail():\n"
        "    app.log('a')\n"
        "    assert app.cache.llen('log') == 1\n"
    )
    output = project.run(*EXPLORE, "--junitxml=junit.xml")
    assert len(list(ElementTree.parse(project.root / "junit.xml").iter("failure"))) == 2, output


ARGUMENTS = """
import app, pytest

@pytest.fixture(autouse=True)
def table():
    key = {"AttributeName": "id"}
    app.dynamodb.create_table(
        TableName="accounts", BillingMode="PAY_PER_REQUEST",
        KeySchema=[key | {"KeyType": "HASH"}], AttributeDefinitions=[key | {"AttributeType": "S"}],
    )

def read(name):
    return app.dynamodb.get_item(**app.ACCOUNT)["Item"][name]["N"]

@pytest.mark.parametrize("name", ["cents", "points"])
def test_update(name):
    app.update(f"ADD {name} :n")
    assert read(name) == "5"

def test_refund():
    app.refund()
    assert read("refunds") == "5"
"""


@pytest.mark.extended
def test_one_call_with_other_arguments_is_one_finding_and_another_caller_is_another(project):
    project.write(ARGUMENTS)
    tests = results(project.run(*EXPLORE))
    assert {name: [finding["also_in"] for finding in test["findings"]] for name, test in tests.items()} == {
        "update[cents]": [["test_user.py::test_update[points]"]],
        "update[points]": [],
        "refund": [[]],
    }


SENDERS = """
import app, asyncio, multiprocessing, redis, uvloop

def test_uvloop():
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(app.vote())

def test_spy(monkeypatch):
    send = redis.connection.AbstractConnection.send_command
    def spy(*arguments, **keywords):
        return send(*arguments, **keywords)
    monkeypatch.setattr(redis.connection.AbstractConnection, "send_command", spy)
    app.cache.set("arranged", 1)
    app.rename("a")

def test_pool():
    app.count_in_pool()

def test_child():
    child = multiprocessing.get_context("fork").Process(target=app.log, args=["a"])
    child.start()
    assert app.cache.blpop("log", 60)
    child.join()
"""


@pytest.mark.extended
def test_a_request_gets_the_line_of_its_sender_and_never_that_of_a_bystander(project):
    project.write(SENDERS)
    tests = results(project.run(*EXPLORE, "-n", "1", "--tenfold-budget=1ms"))
    assert {name: list(test["sites"]) for name, test in tests.items()} == {
        "uvloop": ["INCRBY (redis) at " + line_of('incr("votes")')],
        "spy": ["SET (redis) at " + line_of('set("name"')],
        "pool": ["INCRBY (redis) at " + line_of("pool.submit")],
        "child": ["RPUSH (redis) at an unknown line"],
    }


@pytest.mark.extended
def test_a_session_that_stops_early_names_the_error_and_is_not_complete(project):
    project.write("def test_first(): raise KeyError(1)\ndef test_second(): pass\n")
    output = project.run(*EXPLORE, "-x")
    assert "note: 1 test failed without faults" in output and "  1 with KeyError: 1" in output, output
    (report,) = project.root.glob("build/chaos/*/report.json")
    assert not json.loads(report.read_text())["complete"]


@pytest.mark.extended
def test_a_worker_of_xdist_derives_its_own_variables_and_its_finding_replays(project):
    (project.root / "conftest.py").write_text(
        "import os\nos.environ.setdefault('CACHE_URL', os.environ['REDIS_URL'])\n"
    )
    (project.root / "app.py").write_text(APP.replace("REDIS_URL", "CACHE_URL"))
    project.write(
        "import app, pytest\n"
        "@pytest.mark.parametrize('user', ['a@b'])\n"
        "def test_count(user):\n"
        "    app.count()\n"
        "    assert app.cache.get('visits') == b'1'\n"
    )
    output = project.run(*EXPLORE, "-n", "1")
    (test,) = results(output).values()
    assert test["findings"], output
    _, *arguments = shlex.split(output.partition("replay: ")[2].partition("\n")[0])
    assert arguments[-2:] == ["-n0", f"--tenfold-replay={test['findings'][0]['replay']}"]
    output = project.run(*arguments)
    assert "violation: the test fails under the plan" in output, output


@pytest.mark.extended
def test_an_injected_error_that_a_test_catches_is_a_finding_only_if_the_data_is_wrong(project):
    project.write(
        "import app, pytest, redis, unittest\n"
        "def refuse():\n"
        "    app.impatient.set('busy', 1)\n"
        "    app.impatient.delete('busy')\n"
        "    raise redis.DataError('refused')\n"
        "pytestmark = pytest.mark.tenfold_explore\n"
        "def test_message():\n"
        "    with pytest.raises(redis.RedisError) as caught:\n"
        "        refuse()\n"
        "    assert str(caught.value) == 'refused'\n"
        "class Unit(unittest.TestCase):\n"
        "    def test_unit(self):\n"
        "        with self.assertRaises(redis.RedisError) as caught:\n"
        "            refuse()\n"
        "        self.assertEqual(str(caught.exception), 'refused')\n"
        "def test_data():\n"
        "    with pytest.raises(redis.RedisError) as caught:\n"
        "        refuse()\n"
        "    assert not app.cache.exists('busy')\n"
    )
    output = project.run(*EXPLORE)
    assert [name for name, test in results(output).items() if test["findings"]] == ["data"], output
