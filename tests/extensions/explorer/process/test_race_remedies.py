"""The common remedies for races in Postgres are given for the bugs that they fit, and remove them when applied."""

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.extensions.explorer.process.pytest_project.project import Project

ADVICE = {
    "/count": "compute counts in the UPDATE",
    "/label": "with || or jsonb_set",
    "/tally": "in the DO UPDATE clause",
    "/redeem": "Put the condition into the WHERE clause of the UPDATE of coupons",
    "/exchange": "Send the DELETE of codes first",
    "/withdraw": "The lock is taken only after the read",
    "/spend": "does not hold it until the write",
    "/seat": "Add a unique constraint to seats",
    "/name": "The store already rejects the second write",
    "/join": "Send INSERT teams and INSERT users in one transaction",
    "/demote": "lock one common row",
    "/boxes": "Create both in one transaction",
}


@pytest.mark.extended
@pytest.mark.long
@pytest.mark.parametrize("is_fixed", [False, True])
def test_following_a_remedy_removes_its_race(tmp_path, is_fixed):
    project = Project(tmp_path)
    shutil.copy(Path(__file__).parent / "pytest_project" / "remedied_app.py", tmp_path / "app.py")
    project.write(
        "import pytest\nfrom app import JOURNEYS, app\n"
        "@pytest.mark.parametrize('paths', JOURNEYS)\n"
        "def test_journey(paths):\n"
        "    assert all(app.test_client().post(path).status_code < 500 for path in paths.split())\n"
    )
    project.environment["FIXED"] = "1" if is_fixed else ""
    output = project.run("--tenfold-explore", "--tenfold-faults=double-submit,overlap")
    (path,) = tmp_path.glob("build/chaos/*/report.json")
    report = json.loads(path.read_text())
    entries = [*report["findings"], *report["warnings"]]
    assert (report["complete"], report["unraced_routes"]) == (True, []), output
    assert "whole runs" not in output
    if is_fixed:
        assert entries == [], output
        return
    for route, advice in ADVICE.items():
        headed_by_route = [entry for entry in entries if re.search(rf"POST {route}\b", entry["summary"])]
        assert [advice in entry["remedy"] for entry in headed_by_route] == [True], output
    # Several routes write the same count. Each lost update has the others as partners, which do not have its cause.
    assert set(re.findall("The same cause shows in (.*)", output)) == {"POST /seats."}
    assert "It also races with POST /boxes, POST /spend, POST /tally." in output
    assert "It also races with POST /deposit." in output
    assert ["POST /seat", "POST /seats"] in [entry["routes"] for entry in entries]
