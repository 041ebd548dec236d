"""`tenfold chaos explore --serve` with a real server, a real client and a real node."""

import sys
from pathlib import Path

import pytest

from tests.process.explorations import chaos

SERVER = """\
import os, redis, time
from flask import Flask, request

app = Flask(__name__)
store = redis.Redis.from_url(os.environ["REDIS_URL"])
store.set("started", 1)
with open("starts", "a") as starts:
    starts.write(os.environ["TENFOLD_REPLICA"])
seen = set()

@app.post("/redeem/<code>")
def redeem(code):
    assert request.headers["Cookie"] == "user=ann" and request.data == b"body"
    assert store.get("started")
    if os.environ.get("REMEMBERS"):
        if code in seen:
            return "used", int(os.environ["REMEMBERS"])
        seen.add(code)
    if os.environ.get("FIXED"):
        if not store.set(f"used:{code}", 1, nx=True):
            return "used", 409
    elif store.get(f"used:{code}"):
        return "used", 409
    else:
        store.set(f"used:{code}", 1)
    return {"balance": store.incrby("balance", 10)}

@app.post("/claim")
def claim():
    if store.get("claimed"):
        return "claimed", 409
    store.set("claimed", 1)
    return "ok"

@app.post("/broken")
def broken():
    raise KeyError("setting")

@app.post("/fee")
def charge_fee():
    store.set("cents", int(store.get("cents") or 0) - 1)
    return "ok"

@app.post("/bonus")
def pay_bonus():
    store.incrby("cents", 10)
    return "ok"

@app.put("/tags")
def add_tag():
    store.rpush("tags", "new")
    return "ok"

@app.put("/name")
def set_name():
    store.set("name", "ann")
    return "ok"

@app.post("/transfer/<source>/<target>")
def transfer(source, target):
    for account in (source, target):
        while not store.set(account, "locked", nx=True):
            time.sleep(0.1)
    store.rpush("transfers", source)
    store.delete(source, target)
    return "ok"

app.run(port=int(os.environ["PORT"]), threaded=False)
"""
CLIENT = """\
import http.client, os, sys
for argument in sys.argv[1:]:
    method, _, path = argument.rpartition(" ")
    connection = http.client.HTTPConnection(os.environ["APP_URL"].removeprefix("http://"))
    connection.request(method or "POST", path, b"body", {"Cookie": "user=ann"})
    status = connection.getresponse().status
sys.exit("STRICT" in os.environ and status >= 400)
"""


@pytest.fixture
def explore(tmp_path):
    (tmp_path / "server.py").write_text(SERVER)
    (tmp_path / "client.py").write_text(CLIENT)

    def explore(options, *paths):
        serve = ("--serve", f"{sys.executable} server.py")
        return chaos(tmp_path, "explore", *serve, *options.split(), "--", sys.executable, "-S", "client.py", *paths)

    return explore


@pytest.mark.extended
@pytest.mark.long
def test_a_server_with_one_worker_has_a_finding_and_a_warning_that_replay(explore, tmp_path):
    result = explore("--faults double-submit --jobs 2", "/redeem/C1", "/claim")
    (finding,), (warning,) = result["findings"], result["warnings"]
    assert (finding["cause"], finding["routes"]) == ("check-then-act", ["POST /redeem/{id}"])
    assert (warning.keys(), warning["routes"]) == (finding.keys(), ["POST /claim"])
    assert "user=ann" not in Path(result["report"]).read_text() + Path(finding["replay"]).read_text()
    assert chaos(tmp_path, "replay", finding["replay"])["findings"][0]["ids"] == finding["ids"]
    replayed = chaos(tmp_path, "replay", warning["replay"])
    assert (replayed["verdict"], replayed["warnings"][0]["ids"]) == ("ok", warning["ids"])


@pytest.mark.extended
@pytest.mark.long
def test_a_correct_server_passes_also_when_a_fault_makes_it_answer_with_an_error(explore):
    result = explore("--env FIXED=1 --faults double-submit,error,crash", "/redeem/C1")
    assert (result["verdict"], result["warnings"]) == ("ok", [])
    assert result["coverage"]["gave_up"] and not result["coverage"]["not_judged"]


@pytest.mark.extended
@pytest.mark.long
def test_races_share_their_servers_and_a_finding_is_confirmed_on_new_ones(explore, tmp_path):
    result = explore("--faults double-submit", "/redeem/C1")
    assert [finding["cause"] for finding in result["findings"]] == ["check-then-act"]
    clean_runs, first_race, confirmation = 3, 1, 1
    assert (tmp_path / "starts").read_text().count("1") == clean_runs + first_race + confirmation


@pytest.mark.extended
@pytest.mark.long
def test_an_overlap_and_a_resent_request_have_findings_that_replay(explore, tmp_path):
    result = explore("--faults overlap,resend", "/bonus", "/fee", "PUT /name", "PUT /tags")
    causes = {finding["cause"]: finding["routes"] for finding in result["findings"]}
    assert causes == {"non-idempotent-retry": ["PUT /tags"], "lost-update": ["POST /bonus", "POST /fee"]}
    for finding in result["findings"]:
        assert chaos(tmp_path, "replay", finding["replay"])["findings"][0]["ids"] == finding["ids"]


@pytest.mark.extended
@pytest.mark.long
@pytest.mark.parametrize("status", [409, 200])
def test_servers_that_remember_earlier_runs_restart_and_hide_no_race(explore, status):
    result = explore(f"--env REMEMBERS={status} --faults double-submit", "/redeem/C1")
    assert [finding["cause"] for finding in result["findings"]] == ["check-then-act"]
    assert any("POST /redeem/{id} need whole runs" in note for note in result["notes"])


@pytest.mark.extended
@pytest.mark.long
def test_a_client_that_fails_without_a_fault_is_shown_with_its_errors_and_the_servers_output(explore):
    result = explore("--env STRICT=1", "/claim", "/claim", "/broken")
    assert result["verdict"] == "unknown"
    (note,) = (note for note in result["notes"] if "only one user" not in note)
    assert note.startswith("of the client's 3 HTTP requests, POST /claim got 409, and POST /broken got 500.")
    assert note.endswith("The last error that web.1 logged: KeyError: 'setting'")


@pytest.mark.extended
@pytest.mark.long
def test_two_requests_that_wait_for_each_other_are_a_finding(explore):
    result = explore("--faults overlap --timeout 20s", "/transfer/ann/bob", "/transfer/bob/ann")
    (finding,) = result["findings"]
    assert finding["outcomes"]["overlapped"].count("does not end") == 2
