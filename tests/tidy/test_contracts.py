"""Each import contract in pyproject.toml detects a violation and names the module."""

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tenfold.cluster import extensions
from tenfold.cluster.extensions import Part
from tests.tidy import tree


def lint_imports(directory):
    command = [str(Path(sys.executable).with_name("lint-imports")), "--no-logo", "--no-cache"]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


def contracts():
    return {
        contract["id"]: contract
        for contract in tomllib.loads(tree.read("pyproject.toml"))["tool"]["importlinter"]["contracts"]
    }


def test_every_pure_state_machine_is_under_contract():
    machines = {module for name, module in extensions.modules(Part.ENGINE, "machine").items() if name != "database"}
    assert set() < machines <= set(contracts()["pure"]["source_modules"])


CONTRACT_FILES = ("pyproject.toml", "tests/tidy/required_extensions.py")
VIOLATIONS = [
    ("packages", "client/__init__.py", "import tenfold.chaos", "tenfold.chaos"),
    ("public-api", "extensions/demo/demo.py", "import tenfold", "tenfold"),
    ("node", "node/replication/replica.py", "import tenfold.node.placement", "tenfold.node.placement"),
    ("node", "node/transport/__init__.py", "import tenfold.node.storage", "tenfold.node.storage"),
    ("no-client-in-core", "node/replication/ready_loop.py", "import tenfold.client", "tenfold.client"),
    ("launcher", "cluster/local/__init__.py", "import tenfold.node.storage", "tenfold.node.storage"),
    ("pure", "node/engines/kv/machine.py", "import time", "time"),
    ("pure", "cluster/raft/core.py", "import random", "random"),
    ("pure", "cluster/ring/ring.py", "from os import path", "os"),
    ("chaos", "chaos/selftest/history.py", "import tenfold.chaos.watch", "tenfold.chaos.watch"),
    ("selftest", "chaos/selftest/history.py", "import tenfold.chaos.selftest.sim", "tenfold.chaos.selftest.sim"),
    ("designs", "chaos/designs/models/page.py", "import tenfold.chaos.designs.search", "tenfold.chaos.designs.search"),
    (
        "explorer",
        "extensions/explorer/explore/runs.py",
        "import tenfold.extensions.explorer.explore.races",
        "tenfold.extensions.explorer.explore.races",
    ),
    ("core", "chaos/cli.py", "import tenfold.extensions.explorer", "tenfold.extensions.explorer"),
    ("core", "tenfold/pytest_plugin.py", "import tenfold.extensions.lessons", "tenfold.extensions.lessons"),
    ("core", "node/app.py", "import tenfold.extensions.items.engine", "tenfold.extensions.items.engine"),
    ("requires", "extensions/kinesis/__init__.py", "import tenfold.extensions.edge", "tenfold.extensions.edge"),
    ("extension-checks", "extensions/sqs/checks/__init__.py", "import tenfold.bench", "tenfold.bench"),
    (
        "extension-protocols",
        "extensions/gcs/protocols/__init__.py",
        "import tenfold.node.doctor",
        "tenfold.node.doctor",
    ),
    ("extension-engines", "extensions/graph/engine/limits.py", "import tenfold.node.services", "tenfold.node.services"),
    (
        "extension-engines",
        "extensions/zookeeper/engine/expiry.py",
        "import tenfold.extensions.zookeeper.protocols",
        "tenfold.extensions.zookeeper.protocols",
    ),
    (
        "extension-clients",
        "extensions/edge/client/spec.py",
        "import tenfold.node.directories",
        "tenfold.node.directories",
    ),
    (
        "start-up",
        "chaos/sim_cli.py",
        "import tenfold.chaos.selftest.services.kv",
        "tenfold.chaos.selftest.services.kv",
    ),
    (
        "workloads",
        "chaos/selftest/services/kv/workload.py",
        "import tenfold.chaos.selftest.services.cache",
        "tenfold.chaos.selftest.services.cache",
    ),
    ("pure-explorer", "extensions/explorer/gating/scheduler.py", "import time", "time"),
    (
        "programs",
        "extensions/explorer/runtime/plan_file.py",
        "import tenfold.extensions.explorer.explore",
        "tenfold.extensions.explorer.explore",
    ),
    ("bench", "bench/harness/load.py", "import tenfold.bench.studies", "tenfold.bench.studies"),
    ("benchmarks", "bench/studies/scale/results.py", "import tenfold.bench.studies.diff", "tenfold.bench.studies.diff"),
    ("wheel", "extensions/edge/bench/compare.py", "import tenfold.bench.internal", "tenfold.bench.internal"),
    ("grpc", "client/__init__.py", "import grpc.aio", "grpc"),
    ("grpc", "node/replication/ready_loop.py", "from grpc import aio", "grpc"),
]


@pytest.mark.long
def test_every_violation_is_reported_by_its_contract(tmp_path):
    """A copy of the source gets all violations at once, and a module that belongs to no part of the node."""
    shutil.copytree(tree.ROOT / "tenfold", tmp_path / "tenfold", symlinks=True)
    for name in tree.files():
        if name in CONTRACT_FILES or (name.endswith((".py", "/extension.json")) and not name.startswith("tests/")):
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(tree.ROOT / name, tmp_path / name)
    for _, path, line, _ in VIOLATIONS:
        with (tmp_path / path).open("a", encoding="utf-8") as broken:
            broken.write(f"\n{line}\n")
    (tmp_path / "node" / "stray.py").write_text('"""A module that no contract lists."""\n', encoding="utf-8")
    result = lint_imports(tmp_path)
    assert result.returncode == 1 and {contract for contract, *_ in VIOLATIONS} == set(contracts())
    parts = re.split(r"^(.+)\n-+\n", result.stdout, flags=re.MULTILINE)
    reports = dict(zip(parts[1::2], parts[2::2], strict=True))
    for contract, path, _, imported in VIOLATIONS:
        module = (
            f"tenfold.{path.removeprefix('tenfold/').removesuffix('.py').removesuffix('/__init__').replace('/', '.')}"
        )
        unwrapped_report = " ".join(reports[contracts()[contract]["name"]].split())
        assert f"{module} -> {imported} (l." in unwrapped_report, (contract, module, result.stdout)
    assert "- tenfold.node.stray\n" in reports[contracts()["node"]["name"]], result.stdout
