"""Short back-off changes how long real client libraries sleep between retries, and nothing else."""

import json
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from tenfold.extensions.explorer import in_process
from tenfold.extensions.explorer.in_process.backoff.retry_loop import PAUSE_S_MAX, Functions, Pauses, RetryLoop

PROGRAM = Path(__file__).with_name("retrying_clients.py")
CLIENTS = ("botocore", "redis", "redis_asyncio", "urllib3", "elasticsearch", "kazoo", "neo4j", "pymongo")


def measure(tmp_path, switches, *clients):
    (tmp_path / "in_process").symlink_to(Path(in_process.__file__).parent)
    command = [sys.executable, PROGRAM, switches, *clients]
    return json.loads(subprocess.check_output(command, env={"PYTHONPATH": str(tmp_path)}))


@pytest.mark.long
def test_clients_that_are_imported_later_sleep_less_and_make_as_many_attempts(tmp_path):
    short, real = measure(tmp_path, "on,off", *CLIENTS, "google_storage", "own_sleeps")
    assert short.pop("own_sleeps") == real.pop("own_sleeps") == {"attempts": 3, "longest_sleep_s": 1}
    for client, usual in real.items():
        assert usual["attempts"] > 2 and usual["longest_sleep_s"] > PAUSE_S_MAX, client
        assert short[client] == {"attempts": usual["attempts"], "longest_sleep_s": PAUSE_S_MAX}, client


@pytest.mark.long
def test_a_client_that_is_imported_already_is_patched(tmp_path):
    real, short = measure(tmp_path, "off,on", "redis")
    assert (real["redis"]["longest_sleep_s"], short["redis"]["longest_sleep_s"]) == (1, PAUSE_S_MAX)


def sleeps_of_library(monkeypatch, source, clock_readers=()):
    """Patch the function `retry` of a module, call it and `poll`, and return how long they slept."""
    library = ModuleType("library")
    sleeps = []
    library.sleep = sleeps.append
    exec(source, vars(library))
    monkeypatch.setitem(sys.modules, "library", library)
    pauses = Pauses()
    pauses.are_short = True
    RetryLoop("library", [Functions("library", "retry", "Missing.method")], clock_readers).patch(pauses)
    library.retry()
    library.poll()
    return sleeps


def test_another_sleep_in_the_same_module_keeps_its_length(monkeypatch):
    assert sleeps_of_library(monkeypatch, "def retry(): sleep(5)\ndef poll(): sleep(7)") == [PAUSE_S_MAX, 7]


def test_a_loop_whose_deadline_has_an_unknown_clock_is_left_alone(monkeypatch):
    source = "utcnow = int\ndef retry(): utcnow(); sleep(5)\ndef poll(): pass"
    assert sleeps_of_library(monkeypatch, source, [Functions("library", "retry")]) == [5]
