"""Races between HTTP requests, from ordinary tests that use the real web frameworks."""

import pytest

from tests.compatibility.suites.frameworks import DJANGO, FRAMEWORKS, explore

pytestmark = pytest.mark.compatibility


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
