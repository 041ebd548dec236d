"""The file that `pytest --tenfold-replay` reads: a test, relative to the file, and a plan."""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

import yaml

from tenfold.chaos.programs.gating.plan import CRASHES, Plan
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Case
from tenfold.chaos.programs.pytest_explore.recording import PROCESS
from tenfold.chaos.programs.runtime.plan_file import planned_fault_document, read_planned_fault
from tenfold.chaos.programs.runtime.yaml_fields import read_yaml


class ReplayFile(NamedTuple):
    test: str
    """As an argument for pytest."""
    plan: Plan
    standard_ports: bool
    commits: bool = False
    """Whether Django's TestCase is to leave out its transactions."""
    test_passes: bool = False
    """Whether no assertion shows the damage, so that a replay must compare the data."""


def write_replay(
    path: Path, case: Case, plan: Plan, *, standard_ports: bool, commits: bool, test_passes: bool = False
) -> None:
    test = f"{os.path.relpath(case.path, path.parent)}::{case.node_id.partition('::')[2]}"
    document: dict[str, object] = {
        "test": test,
        "standard_ports": standard_ports,
        "plan": list(map(planned_fault_document, plan)),
    }
    # Earlier releases refuse these keys, and can replay every file without them.
    if commits:
        document["commits"] = True
    if test_passes:
        document["test_passes"] = True
    path.write_text(yaml.safe_dump(document, sort_keys=False), encoding="utf-8")


def read_replay(path: Path) -> ReplayFile:
    """Raises InvalidArgument."""
    document = read_yaml(path)
    if not {"test", "plan"} <= document.entries().keys():
        raise document.error("needs the keys `test` and `plan`; replay a program's finding with `tenfold chaos replay`")
    fields = document.fields("a test's finding", ("test", "plan", "standard_ports", "commits", "test_passes"))
    plan = tuple(read_planned_fault(entry, [PROCESS]) for entry in fields["plan"].items())
    if not plan or any(fault.action.kind in CRASHES for fault in plan):
        raise fields["plan"].error("needs at least one fault, and cannot crash a test")
    file, _, name = fields["test"].text().partition("::")
    standard_ports = "standard_ports" in fields and fields["standard_ports"].boolean()
    commits = "commits" in fields and fields["commits"].boolean()
    test_passes = "test_passes" in fields and fields["test_passes"].boolean()
    return ReplayFile(f"{os.path.abspath(path.parent / file)}::{name}", plan, standard_ports, commits, test_passes)
