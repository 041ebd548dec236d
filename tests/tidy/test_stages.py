"""Every test belongs to `.ci/run` or to `make release-check`, as make's own dry runs show."""

import itertools
import os
import re
import subprocess
import tomllib

import pytest

from tests.conftest import collect_ignore
from tests.stages import stage_of
from tests.tidy import tree


def ci_targets():
    return re.findall(r"^(?:stage|nice -n 19 make) ([a-z-]+)", tree.read(".ci/run"), re.MULTILINE)


def dry_run(*targets):
    """Return the commands that make would run, without the settings of the make that runs this test."""
    command = ["make", "--dry-run", *targets]
    return subprocess.check_output(command, cwd=tree.ROOT, env={"PATH": os.environ["PATH"]}, text=True)


def folders_by_stage(targets):
    """Return the stages that the targets run, each with the folders that pytest is given."""
    commands = re.findall(r"--stage ([a-z-]+)(.*)", dry_run(*targets))
    return {stage: re.findall(r" (tests/[\w/]+)", arguments) for stage, arguments in commands}


def is_collected(folder, given_folders):
    if given_folders:
        return any(folder.startswith(given.rstrip("/") + "/") for given in given_folders)
    return folder.startswith("tests/") and folder.split("/")[1] not in collect_ignore


def marker_combinations():
    declarations = tomllib.loads(tree.read("pyproject.toml"))["tool"]["pytest"]["ini_options"]["markers"]
    names = [declaration.partition(":")[0] for declaration in declarations]
    return [set(chosen) for size in range(len(names) + 1) for chosen in itertools.combinations(names, size)]


@pytest.mark.long
def test_every_test_runs_in_ci_or_in_the_release_check_whatever_its_markers():
    release_targets = re.search(r"tests\.release\.check (.*?) --run", dry_run("release-check"))[1].split()
    in_ci, in_release = folders_by_stage(ci_targets()), folders_by_stage(release_targets)
    assert in_ci.keys() & in_release.keys() == {"quick"}, "only the quick tests are repeated, in other environments"
    stages = in_ci | in_release
    folders = {match[1] for name in tree.files() if (match := re.fullmatch(r"(.*/)test_\w+\.py", name))}
    assert len(folders) > 50
    for folder, markers in itertools.product(folders, marker_combinations()):
        stage = stage_of(folder, markers)
        assert stage in stages, f"no target runs the stage {stage}"
        assert is_collected(folder, stages[stage]), f"the stage {stage} does not collect {folder}"


def test_ci_runs_the_targets_of_make_check_and_the_experiments_first():
    prerequisites = re.search(r"^check: (.*) ##", tree.read("Makefile"), re.MULTILINE)[1].split()
    assert ci_targets() == prerequisites
    assert prerequisites[0] == "test-experiments"


def test_ci_reads_the_clock_only_to_print_it():
    for line in (tree.read(".ci/run") + tree.read("Makefile")).splitlines():
        if re.search(r"\bdate\b|\b(SECONDS|RANDOM)\b", line):
            assert line.lstrip().startswith(("#", "echo ")), line
