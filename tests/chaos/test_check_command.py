"""`tenfold chaos check --model` and `--page`, on the history files of other programs."""

import json
from pathlib import Path

import pytest

from tenfold.chaos.cli import app
from tenfold.chaos.selftest.history import PROGRAM, Recorder, make_header
from tenfold.client.cli.output import run_app
from tests.chaos.history_files import write_history

STACK = """
class Stack:
    initial = ()

    def step(self, items, operation):
        if operation.name == "push":
            return (*items, operation.value), None
        if operation.name == "take":
            return tuple(item for item in items if item != operation.value), operation.value if items else None
        if operation.name == "find":
            return items, operation.value if operation.value in items else None
        if operation.name == "ping":
            return items, None
        if operation.name == "reserve":
            return (items, "taken") if items else ((operation.value,), None)
        return items[:-1], items[-1] if items else None
"""


def events(*calls):
    """Return the events of operations that do not overlap. A call is a name, an argument and a completion's value."""
    return [
        {"process": process, "type": kind, "f": name, "value": value}
        for process, (name, argument, result) in enumerate(calls)
        for kind, value in [("invoke", argument), ("ok", result)]
    ]


def lines(events):
    return "".join(json.dumps(event, ensure_ascii=False) + "\n" for event in events)


STALE = events(("write", "é", "é"), ("write", 2, 2), ("read", None, "é"))


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Returns the exit code, the JSON document and the last line of stderr for a file's content and options."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)

    def run(content, *options):
        content = lines(content) if isinstance(content, list) else content
        Path("h.jsonl").write_bytes(content.encode() if isinstance(content, str) else content)
        code = run_app(app, ["check", "h.jsonl", "--json", *options])
        stdout, stderr = capsys.readouterr()
        return code, json.loads(stdout or "null"), (stderr.splitlines() or [""])[-1]

    return run


def test_a_violation_names_its_lines(check):
    code, document, error = check(STALE, "--model", "register")
    assert (code, document["verdict"], document["operations"]) == (1, "violation", 3)
    assert (document["violations"][0]["line"], document["violations"][0]["lines"]) == (6, [1, 3, 5])
    assert error.startswith("error: verdict violation: line 6: read() by client 2 returned 'é'")
    assert check(STALE[:2] + STALE[4:], "--model", "register")[0] == 0


@pytest.mark.parametrize(("ending", "code"), [("info", 0), (None, 0), ("fail", 1)])
def test_only_a_failed_write_cannot_be_read(check, ending, code):
    invoke, ok, *read = events(("write", 1, 1), ("read", None, 1))
    assert check([invoke, *([ok | {"type": ending}] if ending else []), *read], "--model", "register")[0] == code


@pytest.mark.parametrize(
    "content",
    [
        lines(STALE).encode("utf-8-sig"),
        lines(STALE).encode("utf-16"),
        lines(STALE).replace("\n", "\r\n\r\n").rstrip(),
        lines(STALE).replace("\n", "\r"),
        "# a comment\n" + lines(STALE).replace("\n", ",\n"),
        json.dumps(STALE),
        json.dumps(STALE, indent=2),
        lines(STALE).replace('"ok"', '":ok"').replace('"read"', '":read"').replace('"type"', '"Type"'),
        lines([{"process": "nemesis", "type": "info", "f": "start"}, *STALE]),
        lines(event | {"process": "a", "key": 7, "index": 0, "time": "2026-01-01T00:00:00Z"} for event in STALE),
    ],
    ids=range(10),
)
def test_files_are_read_as_people_save_them(check, content):
    code, document, error = check(content, "--model", "register")
    assert (code, document["operations"]) == (1, 3) and "returned 'é'" in error


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (lines(STALE[:2]) + '{"process": 1, "ty', "line 3: not JSON: Unterminated string"),
        (lines(STALE).replace("2}", "2", 1), "line 3: not JSON: the event is incomplete"),
        ("\n\n{:process 0, :type :invoke}", "line 3: this is EDN"),
        (lines(STALE).encode("latin-1"), "line 1: not UTF-8"),
        ("[1, 2]", "line 1: an event is a JSON object"),
        ('{"f": 1, "f": 2}', "line 1: not an event: the field 'f' appears twice"),
        ('{"value": ' + "[" * 99 + "]" * 99 + "}", "line 1: the event is nested more than 50 levels"),
        ([STALE[0], {"type": "ok", "f": "write"}], "line 2: the field 'process' is missing"),
        ([STALE[0], STALE[1] | {"type": "failed"}], "line 2: 'failed' is not a type (did you mean fail?)"),
        (STALE[1:], "line 1: process 0 completes an operation that it never invoked"),
        ([STALE[0], STALE[0]], "line 2: process 0 invokes an operation while the one on line 1 is still open"),
        ([STALE[0], STALE[1] | {"f": "read"}], "line 2: on line 1, process 0 invoked 'write', not 'read'"),
        ([STALE[0], STALE[1] | {"key": "k"}], "line 2: on line 1, process 0 invoked an operation with no key"),
        ([STALE[4], {"process": 2, "type": "ok", "f": "read", "result": 1}], "line 2: the field 'value' is missing"),
        (events(("write", None, 1)), "line 1: this write has no value, but line 2 has 1"),
        (events(("write", 1, 1), ("get", None, 1)), "line 3: Register has no operation 'get'"),
        (events(("cas", [1, 2], "yes")), "line 2: the result of cas must be"),
    ],
    ids=range(17),
)
def test_a_mistake_is_refused_with_its_line(check, content, message):
    code, document, error = check(content, "--model", "register")
    assert (code, document) == (64, None) and f"h.jsonl: {message}" in error


def test_an_empty_file_is_unknown(check):
    assert check("", "--model", "register")[0] == 2


def test_times_that_contradict_the_lines_are_refused_if_they_change_the_verdict(check):
    joined_logs = [event | {"time": time} for event, time in zip(STALE, [1, 2, 7, 8, 3, 4], strict=True)]
    code, _, error = check(joined_logs, "--model", "register")
    assert code == 64 and "line 5: the time goes backwards" in error
    jittered = [event | {"time": time} for event, time in zip(STALE, [2, 1, 3, 4, 5, 6], strict=True)]
    code, document, _ = check(jittered, "--model", "register")
    assert code == 1 and "line 2" in document["notes"][0]


@pytest.mark.parametrize(
    ("calls", "code"),
    [
        ([("add", 1, 1), ("add", 1, 2), ("read", None, 2)], 0),
        ([("add", 1, 1), ("add", 1, 1), ("read", None, 2)], 0),
        ([("add", 1, 1), ("add", 1, 1), ("read", None, 1)], 1),
        ([("add", 1, 1), ("add", 1, 1)], 1),
        ([("add", 1, 1), ("add", 1, 2), ("add", 1, 1), ("read", None, 3)], 1),
    ],
)
def test_the_ok_of_add_has_the_total_unless_all_repeat_their_amount(check, calls, code):
    assert check(events(*calls), "--model", "counter")[0] == code


@pytest.mark.parametrize(
    ("calls", "code"),
    [
        ([("push", 1, 1), ("push", 2, 2), ("pop", None, 2)], 0),
        ([("push", 1, 1), ("push", 2, 2), ("pop", None, 1)], 1),
        ([("push", 1, None), ("take", 1, 1), ("take", 1, 1)], 1),
        ([("push", 1, 1), ("pop", None, 1), ("take", 1, 1)], 1),
        ([("take", 1, 1), ("push", 2, 2)], 1),
        ([("push", 1, 1), ("take", 1, 1)], 0),
        ([("find", 1, 1)], 2),
        ([("ping", 1, 1), ("push", 1, 1), ("pop", None, 1)], 0),
        ([("reserve", 1, 1), ("pop", None, 1)], 0),
    ],
)
def test_a_model_in_a_file_accepts_an_echo_only_where_it_has_no_result(check, calls, code):
    Path("stack.py").write_text(STACK)
    assert check(events(*calls), "--model", "stack.py")[0] == code


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ([], "has no header of an experiment; name a model with --model"),
        (["--model", "regster"], "did you mean register?"),
        (["--model", "absent.py"], "absent.py: No such file"),
        (["--model", "broken.py"], "NameError at broken.py, line 2"),
        (["--model", "stack.py:Queue"], "stack.py does not define 'Queue'"),
        (["--model", "register", "--require", "all"], "applies only to the history of an experiment"),
        (["--model", "register", "--page", "h.jsonl"], "h.jsonl is the history"),
        (["--time-limit", "5s"], "applies only with --model"),
    ],
)
def test_a_wrong_option_is_refused(check, options, message):
    Path("stack.py").write_text(STACK)
    Path("broken.py").write_text("\nmodel = Missing()")
    code, _, error = check(STALE, *options)
    assert code == 64 and message in error
    assert Path("h.jsonl").read_text() == lines(STALE)


def test_an_exception_in_a_model_names_the_users_line(check):
    Path("stack.py").write_text(STACK.replace(" if items else None", ""))
    code, _, error = check(events(("push", 1, 1), ("pop", None, 1), ("pop", None, None)), "--model", "stack.py")
    assert code == 2 and "IndexError at stack.py, line 16" in error


@pytest.mark.parametrize(("options", "code"), [(["--model", "register"], 1), ([], 2)])
def test_users_values_stay_text_on_the_page(check, options, code):
    markup = "</script><img src=x onerror=alert(1)>"
    history = events(("write", markup, markup), ("write", 2, 2), ("read", None, markup))
    history = [event | {"process": markup, "key": markup, "error": markup} for event in history]
    history.insert(2, {"process": "nemesis", "type": "info", "f": markup})
    assert check(history, *options, "--page", "pages/h.html")[0] == code
    page = Path("pages/h.html").read_text()
    assert "<img" not in page and "&lt;img src=x" in page
    assert ("The operations that contradict each other" in page) == (code == 1)


def test_the_history_of_an_experiment_is_drawn_and_needs_no_model(check, tmp_path):
    write_history(tmp_path / "run.jsonl", "v1", 1)
    content = (tmp_path / "run.jsonl").read_bytes()
    assert check(content, "--page", "h.html")[0] == 1
    assert "An acknowledged write was lost" in Path("h.html").read_text()
    code, _, error = check(content, "--model", "register")
    assert code == 64 and "have their own checkers" in error


def test_the_history_of_a_workload_file_is_checked_under_the_named_model(check):
    Path("stack.py").write_text(STACK)
    with Recorder(Path("run.jsonl"), make_header(1, {"loads": ["stack.py"]}, {"nodes": 3})) as recorder:
        recorder.record(PROGRAM, "ok", "load", note="own")
        recorder.record(1, "invoke", "pop", key="", client=1)
        recorder.record(1, "ok", "pop", key="", result=7)
        recorder.record(PROGRAM, "ok", "step", client=1)
    content = Path("run.jsonl").read_bytes()
    assert check(content)[0] == 2
    code, _, error = check(content, "--model", "stack.py", "--page", "h.html")
    assert code == 1 and "pop() by client 1 returned 7" in error
    assert "The operations that contradict each other" in Path("h.html").read_text()
