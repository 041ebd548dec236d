"""Races between HTTP requests, from ordinary tests that use the real web frameworks."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.suites.test_environments import create_environment

pytestmark = pytest.mark.compatibility

HERE = Path(__file__).parent
FRAMEWORKS = ("flask", "webtest", "fastapi", "httpx", "httpx2", "sqlalchemy", "pytest-asyncio", "psycopg2-binary")
DJANGO = ("pytest-django", "djangorestframework")


def explore(root, folder, requirements, *arguments, faults="double-submit", **variables):
    """Return the report of the suite in `folder`, with its tests by name."""
    shutil.copytree(HERE / folder, root, dirs_exist_ok=True)
    create_environment(root, "3.11", "pytest", "psycopg[binary]", *requirements)
    command = [Path(sys.executable).with_name("tenfold"), "pytest", "--python", ".venv", "--", "user_tests.py"]
    process = subprocess.run(
        [*command, f"--tenfold-faults={faults}", *arguments],
        cwd=root,
        env=os.environ | variables,
        capture_output=True,
        text=True,
    )
    print(process.stdout, process.stderr)
    report = json.loads(next(root.glob("build/chaos/*/report.json")).read_text())
    report["tests"] = {test["test"].rpartition("::test_")[2]: test for test in report["tests"]}
    assert not {"not_passed", "unrepeatable"} & {test["status"] for test in report["tests"].values()}
    return report


def check_coupon_findings(report, source, expected_routes):
    """Each finding must name the line of its own handler that reads, and then the one that adds the credit."""
    assert sorted(route for finding in report["findings"] for route in finding["routes"]) == sorted(expected_routes)
    lines = source.read_text().splitlines()
    for finding in report["findings"]:
        first, *_, last = (lines[int(step.partition(".py:")[2].split()[0]) - 1] for step in finding["steps"])
        assert "READ" in first or "get(code=" in first
        assert "CREDIT" in last or "create(owner=" in last


ROUTES = ["POST /flask/<code>", "POST /webtest", "POST /fastapi/{code}", "POST /starlette"]
DJANGO_ROUTES = ["POST /client/<code>", "POST by_factory", "POST ByClass", "POST /rest/<code>"]
ASYNC_ROUTE = "POST /async/<code>"


@pytest.mark.adapters
def test_wsgi_and_asgi_clients_show_the_double_redemption(tmp_path):
    report = explore(tmp_path, "coupons", FRAMEWORKS, "--tenfold-setup=python schema.py")
    check_coupon_findings(report, tmp_path / "apps.py", ROUTES)
    unjudged = report["unjudged_races"]
    assert unjudged.keys() == {"POST /shared/{code}", "POST /sqlite"}
    assert "one connection" in unjudged["POST /shared/{code}"]
    assert "SQLite" in unjudged["POST /sqlite"]


def test_wsgi_and_asgi_clients_pass_with_a_row_lock(tmp_path):
    report = explore(tmp_path, "coupons", FRAMEWORKS, "--tenfold-setup=python schema.py", FIXED="1")
    assert (report["verdict"], report["warnings"], report["coverage"]["routes_raced"]) == ("ok", [], len(ROUTES))


@pytest.mark.long
@pytest.mark.adapters
def test_the_thread_pool_of_fastapi_gets_no_race_plans_but_a_thread_of_the_application_does(tmp_path):
    tests = explore(tmp_path, "thread_pool", FRAMEWORKS, faults="race")["tests"]
    assert tests["thread_pool"]["planned"] == 0
    assert tests["own_thread"]["planned"] > 0


@pytest.mark.adapters
def test_django_test_cases_commit_and_show_the_double_redemption(tmp_path):
    report = explore(tmp_path, "django_coupons", DJANGO, "--ds=settings")
    check_coupon_findings(report, tmp_path / "shop/views.py", [*DJANGO_ROUTES, ASYNC_ROUTE])
    assert [name for name, test in report["tests"].items() if test["hides_commits"]] == ["needs_transaction"]
    unjudged = report["unjudged_races"]
    assert "TransactionTestCase" in unjudged["POST /later"]
    assert "live server" in unjudged["POST /live"]
    assert "async view" in unjudged["POST /direct"] and "async view" in unjudged["POST called_directly"]


def test_django_passes_with_a_row_lock(tmp_path):
    report = explore(tmp_path, "django_coupons", DJANGO, "--ds=settings", FIXED="1")
    assert (report["verdict"], report["warnings"]) == ("ok", [])
    assert report["coverage"]["routes_raced"] == len([*DJANGO_ROUTES, ASYNC_ROUTE])


def test_django_on_sqlite_is_not_called_safe(tmp_path):
    report = explore(tmp_path, "django_coupons", DJANGO, "--ds=settings", ENGINE="sqlite3")
    assert report["verdict"] == "unknown"
    assert all("--postgres" in report["unjudged_races"][route] for route in DJANGO_ROUTES)
