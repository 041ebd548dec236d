"""What the reports say about a race between HTTP requests, and the file that replays it."""

import json
import re
from dataclasses import replace

import pytest

from tenfold import InvalidArgument
from tenfold.extensions.explorer.explore.command.session import write_report
from tenfold.extensions.explorer.gating.plan import Action, HttpPoint, Lane, Pairing, PlannedFault, Point, Shape
from tenfold.extensions.explorer.runtime.experiment import Experiment, Process
from tenfold.extensions.explorer.runtime.experiment_file import Overrides, format_experiment, read_experiment
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tests.extensions.explorer.explore.races.racing_routes import CHECK, COUPON, redeem, registration
from tests.extensions.explorer.explore.races.web_world import explore_web

PLAN = "command: x\nplan:\n  - {process: command, protocol: redis, op: SET, %s}\n"


def experiment_in(directory):
    return Experiment("shop", directory, 1, command="client", processes={"web": Process("server", serves="APP_URL")})


def read(path):
    return read_experiment(path, 1, Overrides())


def test_a_finding_is_shown_in_full_and_a_warning_in_one_line(tmp_path):
    exploration = explore_web(
        [redeem, registration()], ["POST /register", "POST /redeem/<b>1"], [("coupons", "<b>1", COUPON[0][2])]
    )
    report = write_report(experiment_in(tmp_path), exploration, tmp_path)
    lines = report.summary().splitlines()
    assert "  A then B:   A 200, B 409; 1 added in postgres:credits, 1 changed in postgres:coupons" in lines
    (warning,) = [line for line in lines if "register" in line and "only one user" not in line]
    assert warning.startswith("warning 1: Check then act in POST /register") and "warning-1.yaml" in warning
    document = json.loads((tmp_path / "report.json").read_text())
    assert document["warnings"][0].keys() == document["findings"][0].keys()
    assert read(tmp_path / "warning-1.yaml").plan == exploration.warnings[0].plan
    page = (tmp_path / "report.html").read_text()
    assert page.count(">request A<") == page.count(">request B<") == 4  # the race and a serial order, for each entry
    assert "<b>1" not in page


def test_each_request_keeps_its_side_in_both_diagrams_which_show_the_statuses(tmp_path):
    async def rename(db):
        await db.change("checks", "c1", **await db.read("checks", "c1") | {"name": "new"})
        return 200

    async def ping(db):
        await db.change("checks", "c1", status="up")
        return 204

    exploration = explore_web([rename, ping], ["POST /rename", "GET /ping"], CHECK, "overlap")
    write_report(experiment_in(tmp_path), exploration, tmp_path)
    page = (tmp_path / "report.html").read_text()
    assert re.findall(r">request (\w)<", page) == ["A", "B", "A", "B"]
    assert "<figcaption>B then A: B 204, A 200<" in page and "<code>SELECT checks c1</code>" in page


def test_an_overlap_that_holds_the_later_request_survives_its_file(tmp_path):
    pairing = Pairing(HttpPoint("POST /ship"), HttpPoint("POST /cancel", 2), (Lane.B, Lane.A))
    plan = (PlannedFault(Point(Shape("web", "redis", "SET")), Action("overlap"), pairing=pairing),)
    (tmp_path / "plan.yaml").write_text(format_experiment(replace(experiment_in(tmp_path), plan=plan), tmp_path))
    assert read(tmp_path / "plan.yaml").plan == plan


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ("fault: double-submit", "needs the key `requests`, with 1 HTTP request"),
        ("fault: overlap, requests: [{route: GET /}]", "with 2 HTTP requests"),
        ("fault: overlap, requests: [{route: GET /}, {route: GET /}]", "two different HTTP requests"),
        ("fault: resend, requests: [{occurrence: 2}]", "needs the key `route`"),
        ("fault: race, requests: [{route: GET /}]", "applies only to double-submit"),
        ("fault: serial-order", "is not a fault"),
    ],
)
def test_a_mistake_in_a_planned_race_is_refused(tmp_path, fields, message):
    (tmp_path / "plan.yaml").write_text(PLAN % fields)
    with pytest.raises(InvalidArgument, match=message):
        read(tmp_path / "plan.yaml")


def test_serve_adds_two_replicas_and_expands_only_the_url_in_the_client():
    experiment = build_experiment(Options(["echo", "$APP_URL/a?b=$HOME"], serve="server"), None)
    assert experiment.processes == {"web": Process("server", replicas=2, serves="APP_URL")}
    assert experiment.command == """echo ''"$APP_URL"'/a?b=$HOME'"""
    with pytest.raises(InvalidArgument, match="serve: the command is empty"):
        build_experiment(Options(["true"], serve=" "), None)
