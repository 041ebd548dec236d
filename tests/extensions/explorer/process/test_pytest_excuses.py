"""Each rule that excuses a failed test, beside the nearest real bug."""

import json
from pathlib import Path

import pytest

from docs.generate.excuses import rules_of
from tenfold.extensions.explorer.pytest_explore import excuses
from tests.extensions.explorer.process.pytest_project.project import Project

pytestmark = pytest.mark.long

SOURCES = Path(__file__).with_name("pytest_project")
TESTS = (SOURCES / "excused_tests.py").read_text()
NAMES = [
    line.removeprefix("def test_").partition("(")[0] for line in TESTS.splitlines() if line.startswith("def test_")
]
RULE_NAMES = [rule.name.replace("-", "_") for rule in rules_of(excuses)]
HOLDS = ("same_delay", "uncontested_hold")
"""These tests measure time, so that a busy machine can fail them without a fault."""
OF_HALF_DONE = ("half_done", "undone", "separate_calls")


def explore(root, *options):
    project = Project(root)
    project.write(TESTS)
    (root / "app.py").write_text((SOURCES / "excused_app.py").read_text())
    output = project.run("--tenfold-explore", "--tenfold-faults=lose-reply", *options)
    assert "Tenfold exploration" in output, output
    report = json.loads(next(root.glob("build/chaos/*/report.json")).read_text())
    return report, {test["test"].rpartition("::test_")[2]: test for test in report["tests"]}


def check(name, test):
    rules = {excuse["rule"].replace("-", "_") for excuse in test["excused"]}
    if name.endswith("_bug"):
        assert len(test["findings"]) == 1, test
    else:
        assert (test["findings"], rules) == ([], {rule for rule in RULE_NAMES if name.startswith(rule)}), test
        assert all(excuse["evidence"] and excuse["subject"] for excuse in test["excused"])


@pytest.fixture(scope="module")
def explored(tmp_path_factory):
    return explore(tmp_path_factory.mktemp("project"), "-k", f"not ({' or '.join(HOLDS)})")


@pytest.mark.parametrize("name", [name for name in NAMES if not name.startswith((*HOLDS, *OF_HALF_DONE))])
def test_honest_code_is_excused_by_its_rule_and_the_nearest_bug_is_a_finding(explored, name):
    check(name, explored[1][name])


def test_every_rule_has_a_bug_beside_it():
    assert {f"{rule}_bug" for rule in RULE_NAMES} <= set(NAMES)


def test_the_summary_names_the_option_that_reports_excused_errors(explored):
    assert "which only --tenfold-strict reports" in explored[0]["reason"]


def test_a_story_names_the_line_whose_client_retried(explored):
    (finding,) = explored[1]["call_raised_after_retried_pop_bug"]["findings"]
    assert finding["cause"] == "early-acknowledgement"
    assert [step.partition(":")[0] for step in finding["steps"]] == ["The client at app.py"] * 2


def test_half_done_work_is_a_warning_unless_the_call_undoes_it(explored):
    report, tests = explored
    visible, hidden = sorted(report["warnings"], key=lambda warning: warning["test"])
    assert visible["test"].endswith("test_half_done") and hidden["test"].endswith("test_half_done_in_own_transaction")
    assert "in order: SET order stays without RPUSH messages" in visible["headline"]
    assert "in sign_up_in_two_transactions: INSERT orders would last without UPDATE orders" in hidden["headline"]
    assert len(report["half_done"]) == 2 and not tests["half_done"]["findings"]


def test_writes_without_savepoints_may_be_one_transaction_and_so_are_only_a_note(explored):
    test = explored[1]["half_done_without_savepoints"]
    assert test["warnings"] == [] and "INSERT orders would last without UPDATE orders" in test["notes"][0]


def test_separate_calls_in_one_statement_are_no_half_done_work(explored):
    test = explored[1]["separate_calls"]
    assert (test["half_done"], test["gave_up"]) == ([], 2)


def test_an_error_that_reaches_the_test_is_judged_only_if_the_call_could_be_half_done(explored):
    tests = explored[1]
    for name in ("undone", "undone_in_own_transaction"):
        assert tests[name]["judged"] == tests[name]["gave_up"] == tests[name]["tried"] > 0
    for name in ("injected_error", "own_transaction_lost"):
        assert (tests[name]["judged"], tests[name]["gave_up"] > 0) == (0, True)


def test_a_transaction_of_a_fixture_is_said_to_hide_the_commit(explored):
    report, tests = explored
    hiding = [name for name, test in tests.items() if test["hides_commits"]]
    assert hiding == [
        "own_transaction_lost",
        "half_done_in_own_transaction",
        "half_done_without_savepoints",
        "undone_in_own_transaction",
    ]
    assert "in 4 tests, the test's own transaction hides the commit" in report["notes"][-1]


@pytest.mark.extended
@pytest.mark.timed
@pytest.mark.parametrize("options", [(), ("--tenfold-strict",)])
def test_a_hold_accuses_a_race_but_no_test_of_elapsed_time(tmp_path, options):
    _, tests = explore(tmp_path, "-k", " or ".join(HOLDS), *options)
    assert len(tests) == 4
    for name, test in tests.items():
        check(name, test)


@pytest.mark.extended
def test_half_done_work_is_a_finding_if_strict(tmp_path):
    report, _ = explore(tmp_path, "-k", "half_done", "--tenfold-strict")
    assert any("leaves its work half done" in finding["summary"] for finding in report["findings"])


def test_a_suite_in_which_every_error_reached_the_test_is_not_ok(tmp_path):
    report, tests = explore(tmp_path, "-k", "injected_error and not bug and not concurrent")
    assert (report["verdict"], report["coverage"]["tried"]) == ("unknown", 1)
    for reason in (report["reason"], tests["injected_error"]["reason"]):
        assert "no plan was judged" in reason and "add --tenfold-strict" in reason
