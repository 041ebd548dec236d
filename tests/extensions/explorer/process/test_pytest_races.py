"""Races between HTTP requests under `pytest --tenfold-explore`. tests/compatibility/suites has the other frameworks."""

import json

import pytest

from tests.extensions.explorer.process.pytest_project.project import Project

APP = """import os, flask, redis, requests, threading, time

app = flask.Flask("shop")
store = redis.Redis.from_url(os.environ["REDIS_URL"])

@app.post("/redeem/<code>")
def redeem(code):
    if store.get(code):
        return "", 409
    store.set(code, 1)
    store.incrby("balance", 10)
    return "", 201

@app.post("/claim/<code>")
def claim(code):
    if not store.set(code, 1, nx=True):
        return "", 409
    store.incrby("points", 10)
    return "", 201

@app.post("/fee/<user>")
def charge_fee(user):
    store.set(user, int(store.get(user)) - flask.request.json["cents"])
    return ""

@app.post("/bonus/<user>")
def pay_bonus(user):
    store.incrby(user, flask.request.json["cents"])
    return ""

@app.put("/tags")
def add_tag():
    store.rpush("tags", "new")
    return ""

@app.post("/transfer/<source>/<target>")
def transfer(source, target):
    for account in (source, target):
        while not store.set(account, "locked", nx=True):
            time.sleep(0.1)
    store.rpush("transfers", source)
    store.delete(source, target)
    return ""

@app.post("/refund")
def refund():
    if store.get("refunded"):
        return "", 409
    requests.post("http://bank.invalid/refunds", json={"at": clock()})
    store.set("refunded", 1)
    return ""

@app.get("/secret")
def reveal():
    text = store.get("secret:1")
    store.delete("secret:1")
    return text or ("", 404)

clock = time.time
login = threading.local()

@app.put("/name")
def rename():
    if not vars(login):
        return "", 401
    store.rpush("names", "ann")
    return ""
"""
TESTS = """import pytest, uuid
from unittest import mock
from app import app, login, store

def test_redeem():
    assert app.test_client().post("/redeem/spring").status_code == 201

def test_claim():
    assert app.test_client().post("/claim/spring").status_code == 201

def test_fee_and_bonus():
    store.set("ann", 100)
    app.test_client().post("/fee/ann", json={"cents": 1})
    app.test_client().post("/bonus/ann", json={"cents": 10})

@pytest.mark.parametrize("route", ["fee", "bonus"])
def test_one_route(route):
    store.set(user := uuid.uuid4().hex, 100)
    app.test_client().post(f"/{route}/{user}", json={"cents": 1})

@mock.patch("app.clock")
def test_refund(clock, monkeypatch):
    monkeypatch.setattr("requests.post", mock.Mock())
    app.test_client().post("/refund")

def test_secret():
    store.set("secret:1", "hush")
    app.test_client().get("/secret")

def test_tag():
    app.test_client().put("/tags")

def test_transfers():
    app.test_client().post("/transfer/ann/bob")
    app.test_client().post("/transfer/bob/ann")

@pytest.fixture
def bonus():
    return app.test_client().post("/bonus/ann", json={"cents": 10})

def test_response_of_fixture(bonus):
    assert bonus.status_code == 200

def test_login_of_thread():
    login.user = "ann"
    assert app.test_client().put("/name").status_code == 200
"""


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path)
    project.write(TESTS)
    (tmp_path / "app.py").write_text(APP)
    return project


def explore(project, *options):
    output = project.run("--tenfold-explore", *options)
    assert "Tenfold exploration" in output, output
    return json.loads(next(project.root.glob("build/chaos/*/report.json")).read_text()), output


@pytest.mark.long
def test_one_request_of_an_ordinary_test_shows_its_race_and_a_guarded_one_passes(project):
    report, output = explore(project, "--tenfold-faults=double-submit", "-k", "redeem or claim or fixture")
    assert "only a fixture sends" in report["unjudged_races"]["POST /bonus/<user>"]
    assert [finding["routes"] for finding in report["findings"]] == [["POST /redeem/<code>"]], output
    steps = report["findings"][0]["steps"]
    assert "app.py:8" in steps[0] and "app.py:11" in steps[-1], output
    assert report["coverage"]["routes_raced"] == 2
    assert "1 failed, 2 passed" in output


@pytest.mark.extended
def test_a_later_request_overlaps_an_earlier_one_and_the_finding_replays(project):
    report, output = explore(project, "--tenfold-faults=overlap", "-k", "fee_and_bonus")
    assert [finding["routes"] for finding in report["findings"]] == [["POST /bonus/<user>", "POST /fee/<user>"]], output
    replay = f"--tenfold-replay={report['findings'][0]['replay']}"
    output = project.run(replay)
    assert project.exit_code == 1 and 'is "99" instead of "109"' in output, output

    (project.root / "app.py").write_text(APP.replace("store.set(user, int(store.get(user)) - ", "store.decrby(user, "))
    output = project.run(replay)
    assert project.exit_code == 2 and "explore again" in output, output


@pytest.mark.extended
def test_copies_that_lack_the_tests_login_are_not_judged(project):
    report, output = explore(project, "--tenfold-faults=double-submit,resend", "-k", "login_of_thread")
    assert (report["verdict"], list(report["unjudged_races"])) == ("unknown", ["PUT /name"]), output


@pytest.mark.extended
def test_a_pair_that_hangs_is_a_finding_and_does_not_disturb_a_later_resend(project):
    options = ("--tenfold-faults=overlap,resend", "--tenfold-timeout=17s", "-k", "test_transfers or test_tag")
    report, output = explore(project, *options)
    resent, hung = report["findings"]
    assert (resent["cause"], resent["routes"]) == ("non-idempotent-retry", ["PUT /tags"]), output
    assert "neither request ends" in hung["summary"] and not report["unjudged_races"], output


STREAMING_TESTS = """import flask
from app import app, redeem, store

@app.post("/progress/<int:steps>")
def progress(steps):
    def chunks():
        yield from "." * steps
        redeem("spring")
    return flask.Response(chunks())

@app.post("/events")
def events():
    return flask.Response(iter(lambda: store.get("news") or b"none", None))

inner = app.wsgi_app
app.wsgi_app = lambda environ, start: inner(environ, lambda *reply: start(*reply, exc_info=None))

def test_progress():
    assert app.test_client().post("/progress/STEPS").text == "." * STEPS

def test_endless_stream():
    chunks = app.test_client().post("/events").iter_encoded()
    assert next(chunks) == b"none"
    store.set("news", "some")
    assert next(chunks) == b"some"
"""


@pytest.mark.parametrize(
    "steps", [pytest.param(2, marks=pytest.mark.long), pytest.param(5000, marks=pytest.mark.extended)]
)
def test_the_writes_of_a_streamed_response_are_raced_and_those_of_its_reader_are_not(project, steps):
    project.write(STREAMING_TESTS.replace("STEPS", str(steps)))
    report, output = explore(project, "--tenfold-faults=double-submit")
    assert [finding["routes"] for finding in report["findings"]] == [["POST /progress/<int:steps>"]], output
    assert "Check then act" in output and "A 500" not in output, output
    assert "1 failed, 1 passed" in output and not report["unjudged_races"], output


WEBHOOKS = """from app import app

def test_bonus():
    app.test_client().post("/bonus/ann", json={"cents": 10})

def test_claim():
    app.test_client().post("/claim/spring", headers={"Stripe-Signature": "t=1"})
"""


@pytest.mark.extended
def test_a_redelivered_route_is_a_finding_that_replays_and_the_suite_gets_each_note_once(project):
    project.write(WEBHOOKS)
    options = ("--tenfold-redelivered=POST /bonus/*", "--tenfold-redelivered=POST /typo")
    report, output = explore(project, "--tenfold-faults=resend", *options)
    (finding,) = report["findings"]
    unmatched, suggestion = (note for note in report["notes"] if "redelivered" in note)
    assert "'POST /typo' matches no route" in unmatched
    assert suggestion.endswith("add --tenfold-redelivered 'POST /claim/<code>'")
    output = project.run(f"--tenfold-replay={finding['replay']}")
    assert project.exit_code == 1 and 'is "20" instead of "10"' in output and "the event's id" in output, output


@pytest.mark.long
def test_the_requests_of_two_tests_meet_and_the_finding_replays_with_both(project):
    report, output = explore(project, "--tenfold-faults=overlap", "-k", "one_route")
    (finding,) = report["findings"]
    assert "1 of 1 conflicting pair met" in output and "Lost update" in finding["headline"], output
    assert "Conflicting routes" in next(project.root.glob("build/chaos/*/report.html")).read_text()
    output = project.run(f"--tenfold-replay={finding['replay']}")
    assert "Lost update" in output and "1 failed, 1 passed" in output, output


@pytest.mark.extended
def test_a_second_call_of_a_mocked_service_and_a_second_reader_of_a_secret_are_findings(project):
    report, output = explore(project, "--tenfold-faults=double-submit", "-k", "refund or secret")
    assert [finding["headline"].partition("refuses one; ")[2] for finding in report["findings"]] == [
        "requests.post is called twice instead of once.",
        "both callers receive the value of redis:db0/secret:*, which only one gets otherwise.",
    ], output


WARNING_APP = """import os, flask, redis, warnings

app = flask.Flask("notes")
store = redis.Redis.from_url(os.environ["REDIS_URL"])

@app.post("/warn")
def warn():
    if store.get("draft") and not store.delete("draft"):
        warnings.warn("it is already gone")
    return ""

@app.post("/fail")
def fail():
    if store.get("note") and not store.delete("note"):
        raise LookupError
    return ""
"""
WARNING_TEST = """from app import app, store

def test_tidy():
    store.mset({"draft": 1, "note": 1})
    assert app.test_client().post("/warn").status_code == app.test_client().post("/fail").status_code == 200
"""


@pytest.mark.extended
def test_a_warning_causes_no_500_and_a_real_one_comes_with_its_exception(project):
    project.write(WARNING_TEST, "filterwarnings = error:it is already gone")
    (project.root / "app.py").write_text(WARNING_APP)
    report, output = explore(project, "--tenfold-faults=double-submit")
    (warning,) = report["warnings"]
    assert warning["routes"] == ["POST /fail"] and "500 (LookupError)" in warning["headline"]
    assert "only one user was tried in POST /fail, POST /warn" in output


HANDLER_APP = """import os, flask, redis, warnings

app = flask.Flask("orders")
store = redis.Redis.from_url(os.environ["REDIS_URL"])

@app.get("/old")
def old():
    warnings.warn("expected by the test", FutureWarning)
    return ""

@app.post("/order")
def order():
    store.set("order", 1)
    try:
        store.set("invoice", 1)
    except redis.RedisError:
        warnings.warn("deprecated", RuntimeWarning)
        store.delete("order", "invoice")
        return "", 503
    return ""
"""
HANDLER_TEST = """import pytest
from app import app

def test_order():
    with pytest.warns(FutureWarning):
        app.test_client().get("/old")
    assert app.test_client().post("/order").status_code == 200
"""


@pytest.mark.extended
def test_a_warning_does_not_end_the_handler_of_an_injected_error(project):
    project.write(HANDLER_TEST, "filterwarnings = error::RuntimeWarning")
    (project.root / "app.py").write_text(HANDLER_APP)
    report, output = explore(project, "--tenfold-faults=error")
    (warning,) = report["warnings"]  # The order stays only if the handler's own write fails too.
    assert [fault["op"] for fault in warning["faults"]] == ["SET", "DEL"] and not report["findings"], output
