"""The examples print the right results, both on an existing cluster and on a temporary one."""

import subprocess
import sys

import pytest

from tests.process.command import LIMIT_S, REPOSITORY

EXAMPLES = {
    "counter": "1000 of 1000 visits counted, 0 with unknown outcome",
    "inventory": "10 of 25 customers got a lamp, 10 orders, 0 left",
    "lock_recipes": "5 recipes behaved as described",
    "tail": "5 events, then 20 more from the token; 25 were published",
}


def run_example(name, *arguments):
    command = [sys.executable, "-m", f"tenfold.examples.{name}", *arguments]
    process = subprocess.run(command, capture_output=True, timeout=LIMIT_S, cwd=REPOSITORY, text=True)
    assert process.returncode == 0 and not process.stderr, process
    return process.stdout


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_can_run_twice_on_one_cluster(name, cluster_dir):
    for _ in range(2):
        assert run_example(name, "--dir", str(cluster_dir)).startswith(EXAMPLES[name])


def test_an_example_starts_a_temporary_cluster():
    assert run_example("counter").startswith(EXAMPLES["counter"])


def test_every_example_is_tested():
    programs = {path.stem for path in (REPOSITORY / "examples").glob("*.py")}
    assert programs - {"__init__", "command", "connection", "web_server"} == EXAMPLES.keys()  # The lessons run that.
