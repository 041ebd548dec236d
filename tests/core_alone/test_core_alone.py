"""The core works after `extensions/` and `tests/extensions/` are deleted."""

import json
import re
from pathlib import Path

import psutil
import pytest

from tenfold.cluster.local.node_command import is_node
from tests.core_alone.core_copy import CoreCopy
from tests.tidy import tree

pytestmark = pytest.mark.alone

WHERE_THE_CODE_IS = """
import json, sys, tenfold
from importlib.util import find_spec
print(json.dumps([tenfold.__file__, sys.path, bool(find_spec("tenfold.extensions") or find_spec("tests.extensions"))]))
"""


@pytest.fixture(scope="module")
def core(tmp_path_factory):
    copy = CoreCopy(tmp_path_factory.mktemp("core"))
    copy.run("python", "-m", "tenfold.client.generate")  # as `make proto` does
    return copy


def test_no_process_of_the_copy_can_import_from_the_checkout(core):
    """-I ignores the working directory and PYTHONPATH."""
    package, path, has_extensions = json.loads(core.run("python", "-I", "-c", WHERE_THE_CODE_IS))
    assert Path(package).is_relative_to(core.root) and not has_extensions
    assert [folder for folder in path if Path(folder, "tenfold/__init__.py").exists()] == [str(core.root)]
    assert core.run("sh", "-c", "cat $(command -v tenfold)").count(str(core.python)) == 1


def interpreters_of_nodes(directory):
    commands = (process.info["cmdline"] or [] for process in psutil.process_iter(["cmdline"]))
    return [command[0] for command in commands if is_node(command) and str(directory) in " ".join(command)]


def test_a_cluster_starts_and_is_restored_from_its_backup(core, tmp_path):
    original, restored, backup = (tmp_path / name for name in ("original", "restored", "backup"))
    try:
        core.tenfold(f"up --nodes 3 --shards 2 --dir {original}")
        assert interpreters_of_nodes(original) == [str(core.python)] * 3
        variables = core.tenfold(f"env --dir {original}")
        assert "REDIS_URL" in variables and "KAFKA" not in variables
        core.tenfold(f"kv put greeting hello --dir {original}")
        core.tenfold(f"queue send jobs first --dir {original}")
        core.tenfold(f"backup {backup} --dir {original}")
    finally:
        core.tenfold(f"down --dir {original}")
    try:
        core.tenfold(f"restore {backup} --dir {restored}")
        assert core.tenfold(f"kv get greeting --dir {restored}").strip() == "hello"
        assert "first" in core.tenfold(f"queue receive jobs --dir {restored}")
    finally:
        core.tenfold(f"down --dir {restored}")


def test_the_simulator_finds_a_planted_bug(core):
    line = re.search(r"^tenfold (sim run --bug .*) --page", tree.read("docs/guides/simulator.md"), re.MULTILINE)[1]
    assert json.loads(core.tenfold(f"{line} --json", exit_code=1))["verdict"] == "violation"


@pytest.mark.timed
def test_the_quick_experiment_passes(core):
    core.tenfold("chaos run --quick")


@pytest.mark.timed
def test_the_benchmark_of_replication_runs(core):
    core.tenfold("bench replication --quick --service keys")


@pytest.mark.extended
def test_the_quick_tests_import_no_extension(core):
    options = "--collect-only -p tests.stages --stage quick --ignore-slow-files -p no:hypothesispytest"
    core.run("python", "-m", "pytest", *options.split())
