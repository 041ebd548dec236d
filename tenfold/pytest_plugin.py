"""The pytest plugin: the fixtures of docs/pytest.md, and the options of docs/explore-tests.md.

pytest imports this module in every run of every project in the environment. It therefore imports the rest of Tenfold
only when a test asks for a fixture or is to be explored.
"""

from __future__ import annotations

import os
import sys
import time
from argparse import Namespace
from collections.abc import Generator, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from tenfold.moved import MOVED_MODULES

if TYPE_CHECKING:
    from pluggy import Result

    from tenfold.chaos.pytest_explore.hooks import ExploreHooks
    from tenfold.client.testing.cluster import ClusterFixture
    from tenfold.client.testing.pool import ClusterPool

INI_OPTIONS = {
    "nodes": "Start this many nodes for the fixture `tenfold`. Default: 3.",
    "shards": "Split its data into this many shards. Default: 3.",
    "replicas": "Keep this many copies of each shard. Default: 3, or one per node in a smaller cluster.",
    "protocols": "Serve only these protocols, separated by commas. Default: all.",
    "auth": "Require the cluster's secret from clients: true or false. Default: true.",
}
"""The help of each ini option, whose name has the prefix `tenfold_`. The marker takes the same options."""

EXPLORE_FLAGS = {
    "explore": "Run each test that uses the cluster again for each fault that could happen at one of its requests.",
    "standard-ports": "Serve the usual ports, such as 6379 and 5432, without a password. Needs --tenfold-explore.",
    "strict": "Report a finding also if an injected error reaches the test.",
}
EXPLORE_OPTIONS = {
    "budget": ("DURATION", "Start no further plan once the reruns have taken this long. Default: 10m."),
    "timeout": ("DURATION", "Report a rerun that takes this much longer than the first run. Default: 30s."),
    "faults": ("NAMES", "Try only these comma-separated faults, such as lose-reply:sqs. Default: default."),
    "accepted": ("FILE", "Do not count the findings whose ids this file lists."),
    "out": ("DIR", "Write the reports to a new directory in this one. Default: build/chaos."),
    "replay": ("FILE", "Run the test of a finding once, with its faults. Add --pdb to debug it."),
}

POOL = pytest.StashKey["ClusterPool"]()
EXPLORE_HOOKS = pytest.StashKey["ExploreHooks"]()
RESULTS = pytest.StashKey["ExplorationResults"]()
CLUSTER_OF_TEST = pytest.StashKey["ClusterFixture"]()


class PlainImporter:
    """Imports Tenfold's modules from their bytecode.

    pytest would otherwise rewrite the assertions of every package that has a plugin, which is slow for a large one.
    """

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        if name.startswith("tenfold.") and name not in MOVED_MODULES:
            return PathFinder.find_spec(name, path)
        return None


class ExplorationResults:
    """Collects the results of explored tests, also from the workers of xdist, and gives the session's verdict."""

    def __init__(self, config: pytest.Config) -> None:
        parent = config.option.tenfold_out or "build/chaos"
        own = config.invocation_params.dir / parent / f"pytest-{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
        self.directory = Path(getattr(config, "workerinput", {}).get("tenfold_directory", own))
        self._results: list[str] = []
        self._lines: list[str] = []
        self._finished_count = 0

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["tenfold_directory"] = str(self.directory)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._finished_count += report.when == "teardown"
        if result := getattr(report, "tenfold_exploration", None):
            self._results.append(result)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if not self._results or hasattr(session.config, "workerinput"):
            return
        from tenfold.chaos.pytest_explore.summary import Summary

        summary = Summary(
            self._results,
            self.directory,
            has_failures=session.exitstatus != pytest.ExitCode.OK,
            has_stopped_early=self._finished_count < session.testscollected,
        )
        summary.write()
        self._lines = summary.lines()
        if summary.verdict == "unknown" and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.INTERRUPTED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._lines:
            terminalreporter.section("Tenfold exploration")
            terminalreporter.line("\n".join(self._lines))


def pytest_addoption(parser: pytest.Parser) -> None:
    if PlainImporter not in sys.meta_path:  # This hook runs first, before any conftest.py can import Tenfold.
        sys.meta_path.insert(0, PlainImporter)
    for name, help_text in INI_OPTIONS.items():
        parser.addini(f"tenfold_{name}", help_text)
    group = parser.getgroup("tenfold", "exploring tests with Tenfold")
    for name, help_text in EXPLORE_FLAGS.items():
        group.addoption(f"--tenfold-{name}", action="store_true", help=help_text)
    for name, (metavar, help_text) in EXPLORE_OPTIONS.items():
        group.addoption(f"--tenfold-{name}", metavar=metavar, help=help_text)


def _register_explore_hooks(config: pytest.Config, arguments: Namespace) -> ExploreHooks:
    from tenfold.chaos.pytest_explore.hooks import ExploreHooks

    hooks = config.stash[EXPLORE_HOOKS] = ExploreHooks(arguments, lambda: config.stash[RESULTS].directory)
    config.add_cleanup(hooks.close)
    config.pluginmanager.register(hooks, "tenfold-explore")
    return hooks


def _start_if_asked(config: pytest.Config, arguments: Namespace) -> None:
    is_asked = arguments.tenfold_explore or arguments.tenfold_replay
    if arguments.tenfold_standard_ports and not is_asked:  # The tests would reach whatever is on those ports.
        raise pytest.UsageError("--tenfold-standard-ports needs --tenfold-explore")
    if is_asked and not arguments.help and EXPLORE_HOOKS not in config.stash:
        _register_explore_hooks(config, arguments).set_variables()


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Set the variables before any of the user's code is imported, because that may create clients."""
    _start_if_asked(early_config, early_config.known_args_namespace)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if EXPLORE_HOOKS not in config.stash and any(item.get_closest_marker("tenfold_explore") for item in items):
        _register_explore_hooks(config, config.option)


def _explored_cluster(config: pytest.Config) -> ClusterFixture | None:
    hooks = config.stash.get(EXPLORE_HOOKS, None)
    return hooks.cluster if hooks and hooks.is_exploring else None


def pytest_configure(config: pytest.Config) -> None:
    _start_if_asked(config, config.option)  # A conftest.py may have loaded this plugin.
    config.stash[RESULTS] = ExplorationResults(config)
    config.pluginmanager.register(config.stash[RESULTS], "tenfold-results")
    config.addinivalue_line("markers", "tenfold_explore(enabled, faults, strict): explore this test with Tenfold")
    config.addinivalue_line("markers", f"tenfold({', '.join(INI_OPTIONS)}): set the options of the fixture `tenfold`")


@pytest.fixture(scope="session")
def _tenfold_pool(pytestconfig: pytest.Config) -> ClusterPool:
    """The pool outlives this fixture, which an exploration tears down after each run."""
    from tenfold.client.testing.pool import ClusterPool

    if POOL not in pytestconfig.stash:
        pytestconfig.stash[POOL] = ClusterPool({name: pytestconfig.getini(f"tenfold_{name}") for name in INI_OPTIONS})
    return pytestconfig.stash[POOL]


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    if POOL in session.config.stash:
        session.config.stash[POOL].close()


@pytest.fixture(scope="session")
def tenfold_cluster(pytestconfig: pytest.Config, _tenfold_pool: ClusterPool) -> ClusterFixture:
    """The cluster behind the fixture `tenfold`, for fixtures of a wider scope. It is neither healed nor reset."""
    return _explored_cluster(pytestconfig) or _tenfold_pool.get_shared()


@pytest.fixture
def tenfold(request: pytest.FixtureRequest, _tenfold_pool: ClusterPool) -> Iterator[ClusterFixture]:
    """A healthy and empty Tenfold cluster, whose variables are in `os.environ` during the test."""
    if explored := _explored_cluster(request.config):
        yield explored
        return
    options: dict[str, object] = {}
    for marker in reversed(list(request.node.iter_markers("tenfold"))):  # The closest marker comes last and wins.
        if marker.args:
            pytest.fail("the marker `tenfold` takes only keyword arguments, such as nodes=5", pytrace=False)
        options |= marker.kwargs
    cluster = _tenfold_pool.get_clean(options)
    request.node.stash[CLUSTER_OF_TEST] = cluster
    try:
        with cluster.running_test():
            yield cluster
    finally:
        del request.node.stash[CLUSTER_OF_TEST]


@pytest.hookimpl(hookwrapper=True)  # the older kind of wrapper, which every version of pluggy accepts
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Result[pytest.TestReport], None]:
    """Add the faults of a failed test to its report."""
    report = (yield).get_result()
    if report.failed and CLUSTER_OF_TEST in item.stash and (faults := item.stash[CLUSTER_OF_TEST].describe_faults()):
        report.sections.append(("Tenfold faults", faults))
