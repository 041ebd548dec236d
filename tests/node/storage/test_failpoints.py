"""Failpoints are off by default and count their hits. test_kills.py covers recovery from each."""

import os
import re
import signal
import subprocess
import sys

import pytest

from tenfold.node.storage import failpoints
from tenfold.node.storage.failpoints import NAMES, VARIABLE, make_failpoint
from tests.node.node_source import node_files


def test_the_nth_hit_of_the_name_acts_once():
    acted = []
    hit = make_failpoint("sync.before:3", lambda: acted.append(1))
    for name in ("sync.after",) * 9 + ("sync.before",) * 2:
        hit(name)
    assert not acted
    for _ in range(5):
        hit("sync.before")
    assert acted == [1]


@pytest.mark.parametrize("setting", ["nothing", "sync.before:0", "sync.before:x", "sync.before:-1", ":2"])
def test_invalid_setting_is_rejected(setting):
    with pytest.raises(ValueError, match=VARIABLE):
        make_failpoint(setting)


def test_environment_variable_kills_the_process():
    assert not failpoints.actions, "not this one"
    program = 'from tenfold.node.storage.failpoints import failpoint; failpoint("sync.before"); failpoint("sync.after")'
    environment = {**os.environ, VARIABLE: "sync.after"}
    assert subprocess.run([sys.executable, "-c", program], env=environment, timeout=60).returncode == -signal.SIGKILL


def test_names_match_the_failpoints_in_the_code():
    sources = [path.read_text() for path in node_files()]
    places = [name for source in sources for name in re.findall(r'failpoint\("([^"]+)"\)', source)]
    assert sorted(places) == sorted(NAMES)
