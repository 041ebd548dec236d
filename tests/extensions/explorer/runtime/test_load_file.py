"""The keys `load` and `expect`, and the targets that name a role."""

import re

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.explorer.runtime.experiment import Scope
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment
from tenfold.extensions.explorer.runtime.load import Expectations, Load, RequestTemplate
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tenfold.extensions.explorer.runtime.source_files import possible_protocols

WEB = "processes:\n  web: {command: serve, serves: APP_URL}\n"
WHOLE = f"""{WEB}load:
  rate: 0.5
  timeout: 2s
  headers: {{Authorization: a, X-Team: b}}
  requests:
    - get /a/{{n}}?b=1
    - {{request: POST /a, body: '{{"id": {{n}}}}', headers: {{authorization: c}}}}
expect: {{errors: 0.5%, p50: 20ms, p99.9: 3s, recovery: 10s}}
"""


def read(directory, text, **options):
    (directory / "test.yaml").write_text(text)
    return build_experiment(Options([str(directory / "test.yaml")], seed=1, **options), None)


def test_a_load_and_its_expectations_are_read_and_written_back(tmp_path):
    experiment = read(tmp_path, WHOLE)
    get = RequestTemplate("GET", "/a/{n}?b=1", "", {"authorization": "a", "x-team": "b"})
    headers = {"authorization": "c", "x-team": "b", "content-type": "application/json"}
    assert experiment.load == Load(0.5, (get, RequestTemplate("POST", "/a", '{"id": {n}}', headers)), ("web",), 2)
    assert experiment.expectations == Expectations(None, 0.5, {50: 0.02, 99.9: 3}, 10)
    assert read(tmp_path, format_experiment(experiment, tmp_path)) == experiment


def test_a_run_without_faults_expects_no_recovery(tmp_path):
    assert read(tmp_path, WHOLE, faults="none").expectations == Expectations(None, 0.5, {50: 0.02, 99.9: 3}, None)
    assert read(tmp_path, WEB + "expect: {recovery: 1s}", faults="none").expectations is None


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("command: x\nload: {rate: 1, requests: [GET /]}", "line 2: load: needs a process with `serves`"),
        ("command: x\nexpect: {errors: 0}", "line 2: expect: needs a process with `serves`"),
        (WEB + "load: {rate: 1}", "line 3: load: needs `rate` and `requests`"),
        (WEB + "load: {rate: 0, requests: [GET /]}", "rate: 0 must be from 0.1 to 10,000"),
        (WEB + "duration: 2h\nload: {rate: 500, requests: [GET /]}", "exceeds 1,000,000 requests"),
        (WEB + "load: {rate: 1, requests: []}", "requests: the list is empty"),
        (WEB + "load: {rate: 1, requests: ['GET http://localhost/']}", "a path without a host"),
        (WEB + "load: {rate: 1, requests: [FETCH /]}", "'FETCH' is not a method"),
        (WEB + "load: {rate: 1, requests: ['GET /{id}']}", "{id} is not a placeholder"),
        (WEB + "load: {rate: 1, requests: [{request: PUT /, body: &a [*a]}]}", "nested more than 32 levels"),
        (WEB + "load: {rate: 1, requests: [{request: PUT /, status: 4xx}]}", "from 200 to 599"),
        (WEB + "load: {rate: 1, requests: [GET /], login: {request: GET /, keep: token}}", "keep: must map"),
        (WEB + 'load: {rate: 1, requests: [GET /], headers: {A: "b\\nC: d"}}', "one line of text"),
        (WEB + "load: {rate: 1, requests: [GET /], headers: {Content-Length: 1}}", "sets this header itself"),
        (WEB + "load: {rate: 1, requests: [GET /], to: api}", "'api' is not a process with `serves`"),
        (WEB + "  api: {command: x, serves: B}\nload: {rate: 1, requests: [GET /]}", "needs `to`"),
        (WEB + "until: command\nload: {rate: 1, requests: [GET /]}", "would end at once"),
        (WEB + "expect: {}", "expect: is empty"),
        (WEB + "expect: {p999: 1s}", "'p999' is not a key of the expectations"),
        (WEB + "expect: {errors: 0.05}", "must be a percentage up to 100%"),
        (WEB + "expect: {errors: 101%}", "must be a percentage up to 100%"),
        (WEB + "expect: {p99: 500}", "p99: '500' needs a unit"),
        (WEB + "expect: {recovery: -1s}", "must be above 0"),
        (WEB + "faults: ['kill:primery']", "did you mean primary?"),
        (WEB + "faults: ['kill:queue:']", "'queue:' is not a target"),
    ],
)
def test_a_mistake_is_named(tmp_path, text, message):
    with pytest.raises(TenfoldError, match=re.escape(message)):
        read(tmp_path, text)


def test_a_role_aims_at_a_node_unless_a_process_has_its_name(tmp_path):
    experiment = read(tmp_path, WEB + "faults: ['kill:primary', 'partition:queue:jobs', 'pause:key:a:b']")
    assert {fault.scope for fault in experiment.faults} == {Scope.NODE}
    own = "processes: {primary: serve}\ntimeline: [{fault: kill, target: primary, every: 1s}]"
    experiment = read(tmp_path, own, faults="pause:primary")
    assert [fault.scope for fault in (*experiment.faults, *experiment.timeline)] == [Scope.PROCESS] * 2


def test_the_services_of_a_server_are_guessed_from_the_files_around_it(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/settings.py").write_text("ENGINE = 'django.db.backends.postgresql'; CACHE = env('REDIS_URL')")
    assert possible_protocols(read(tmp_path, WEB)) == {"postgres", "redis"}
    assert possible_protocols(read(tmp_path, "command: work")) == set()
    assert possible_protocols(read(tmp_path, "command: psql -c 'select 1'")) == {"postgres"}


def test_a_login_and_bodies_that_are_mappings_are_read_and_written_back(tmp_path):
    load = """load:
      rate: 1
      headers: {Authorization: Bearer $TOKEN}
      login:
        request: POST /login
        headers: {Content-Type: application/x-www-form-urlencoded}
        body: {user: a&b, password: $PASSWORD}
        keep: {TOKEN: data.token}
      requests:
        - {request: 'POST /${TOKEN}', status: [201, 409], body: {n: {n}, a: [1.5, '2', no, 010, true, null, 'u{n}']}}
    """
    experiment = read(tmp_path, WEB + load)
    [login], [request] = experiment.load.login, experiment.load.requests
    assert (login.body, list(login.headers)) == ("user=a%26b&password=$PASSWORD", ["content-type"])
    assert request.body == '{"n": {n}, "a": [1.5, "2", "no", "010", true, null, "u{n}"]}'
    assert (login.kept, request.statuses) == ({"TOKEN": "data.token"}, (201, 409))
    assert read(tmp_path, format_experiment(experiment, tmp_path)) == experiment
