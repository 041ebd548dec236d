"""The plugin's entry point: the options of docs/guides/explore-tests.md, the start, and the verdict of the session.

`tenfold pytest` loads this module with `-p`, and so does Tenfold's installed plugin in every run of pytest. It
therefore imports the rest only when something is to be explored. `hooks.py` then takes over the running of tests.

An exploration starts at the first of these moments that shows a wish for it:

| hook | cause |
|---|---|
| `pytest_load_initial_conftests` | An option such as `--tenfold-explore`. No `conftest.py` is imported yet. |
| `pytest_configure` | The same option, if only a `conftest.py` has loaded this plugin. |
| `pytest_collection_modifyitems` | A test with the marker `tenfold_explore`. Only the marked tests are explored. |
"""

from __future__ import annotations

import os
import time
from argparse import Namespace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from .hooks import ExploreHooks

HOOKS_NAME = "tenfold-explore"
RESULTS_NAME = "tenfold-results"
PYTEST_MAJOR_MIN = 7
NAMESPACE_VARIABLE = "TENFOLD_NAMESPACE"
"""As in `refused_ports.py`, which a run that explores nothing should not have to import."""
STARTED_BY_TENFOLD_VARIABLES = ("TENFOLD_LAUNCH", NAMESPACE_VARIABLE)
"""With one of these, Tenfold has started this process, and has blocked SIGINT for it."""

FLAGS = {
    "explore": "Run each test that uses the cluster again for each fault that could happen at one of its requests.",
    "standard-ports": "Serve the usual ports, such as 6379 and 5432, without a password. Needs --tenfold-explore.",
    "require-complete": "Exit with 2 instead of 0 if the budget ends before the search does.",
    "isolate": "Run the session in a network namespace with only loopback, where the cluster has the standard ports.",
    "allow-host-servers": "Do not isolate, although a test with a fixed address can then write to this host's servers.",
    "postgres": "Replace the SQLite databases of Django and SQLAlchemy by the cluster's Postgres.",
    "strict": "Report a finding also if an injected error reaches the test.",
}
OPTIONS = {
    "budget": ("DURATION", "Try plans for this long after the first run. Default: 10m."),
    "timeout": ("DURATION", "Report a rerun that takes this much longer than the first run. Default: 30s."),
    "faults": ("NAMES", "Try only these comma-separated faults, such as lose-reply:sqs. Default: default."),
    "setup": ("CMD", "Run this shell command once before the tests, for example to migrate a database."),
    "aws-fallback": ("URL", "Forward the AWS services that Tenfold lacks to the local emulator at this address."),
    "manage-py": ("FILE", "Load Django's settings as this script does for its command `test`."),
    "accepted": ("FILE", "Do not count the findings whose ids this file lists."),
    "out": ("DIR", "Write the reports to a new directory in this one. Default: build/chaos."),
    "replay": ("FILE", "Run the test of a finding once, with its faults. Add --pdb to debug it."),
}
REPEATABLE_OPTIONS = {
    "port": ("PROTOCOL=PORT", "Also serve a protocol on this port, as in postgres=54321."),
    "redelivered": ("ROUTE", "Send each request of a route such as 'POST /webhooks/*' twice, and expect one effect."),
}


class ExplorationResults:
    """Collects the results of explored tests, also from the workers of xdist, and gives the session's verdict."""

    def __init__(self, config: pytest.Config) -> None:
        parent = config.option.tenfold_out or "build/chaos"
        own = config.invocation_params.dir / parent / f"pytest-{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
        self.directory = Path(getattr(config, "workerinput", {}).get("tenfold_directory", own))
        self._results: list[str] = []
        self._lines: list[str] = []
        self._closing_line: str | None = None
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
        from .link import read_launch
        from .presentation import order_failures, write_page
        from .summary import Summary, Verdict
        from .terminal import closing_line, section_lines

        options, hooks = session.config.option, explore_hooks(session.config)
        summary = Summary(
            self._results,
            self.directory,
            has_failures=session.exitstatus != pytest.ExitCode.OK,
            has_stopped_early=self._finished_count < session.testscollected,
            requires_complete=options.tenfold_require_complete,
            redelivered=() if options.tenfold_replay else options.tenfold_redelivered or (),  # A replay has one test.
            option_prefix=hooks.option_prefix if hooks else "--tenfold-",
        )
        summary.write()
        self._lines = [*section_lines(summary), f"page:    {write_page(summary, read_launch(()))}"]
        if terminal := session.config.pluginmanager.get_plugin("terminalreporter"):
            order_failures(summary, terminal.stats.get("failed", []))
        self._closing_line = closing_line(summary)
        if session.exitstatus == pytest.ExitCode.OK and (summary.verdict is Verdict.UNKNOWN or session.shouldstop):
            session.exitstatus = pytest.ExitCode.INTERRUPTED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._lines:
            terminalreporter.section("Tenfold exploration")
            terminalreporter.line("\n".join(self._lines))

    def pytest_unconfigure(self, config: pytest.Config) -> None:
        terminal = config.pluginmanager.get_plugin("terminalreporter")
        if self._closing_line is not None and terminal is not None:
            terminal.line(self._closing_line, yellow=True, bold=True)


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    if any(name in os.environ for name in STARTED_BY_TENFOLD_VARIABLES):  # This is the first hook that pytest calls.
        from .driver_advice import DriverAdvice
        from .interrupts import hide_traceback_of_interrupt, release_interrupts

        hide_traceback_of_interrupt()
        release_interrupts()
        pluginmanager.register(DriverAdvice())
    group = parser.getgroup("tenfold", "exploring tests with Tenfold")
    for name, help_text in FLAGS.items():
        group.addoption(f"--tenfold-{name}", action="store_true", help=help_text)
    for name, (metavar, help_text) in OPTIONS.items():
        group.addoption(f"--tenfold-{name}", metavar=metavar, help=help_text)
    for name, (metavar, help_text) in REPEATABLE_OPTIONS.items():
        group.addoption(f"--tenfold-{name}", action="append", metavar=metavar, help=f"{help_text} May be repeated.")


def explore_hooks(config: pytest.Config) -> ExploreHooks | None:
    """Return the hooks of the session's exploration, or None if none has started."""
    return config.pluginmanager.get_plugin(HOOKS_NAME)


def _start(config: pytest.Config, arguments: Namespace) -> None:
    """Start the explorer with its cluster, and register the hooks that use it. Raises UsageError."""
    if int(pytest.__version__.partition(".")[0]) < PYTEST_MAJOR_MIN:
        raise pytest.UsageError(f"exploring tests needs pytest {PYTEST_MAJOR_MIN} or later, not {pytest.__version__}")
    from .hooks import ExploreHooks

    def directory() -> Path:  # It is known only after `pytest_configure`, which may be still to come.
        results: Any = config.pluginmanager.get_plugin(RESULTS_NAME)
        results.directory.mkdir(0o700, parents=True, exist_ok=True)  # The results contain the tests' data.
        return Path(results.directory)

    hooks = ExploreHooks(config, arguments, directory)
    config.add_cleanup(hooks.close)
    hooks.start(config)
    config.pluginmanager.register(hooks, HOOKS_NAME)
    config.pluginmanager.register(hooks.runner)


def _start_if_asked(config: pytest.Config, arguments: Namespace) -> None:
    """Start the exploration if an option asks for it, and it has not started yet. Raises UsageError."""
    is_asked = arguments.tenfold_explore or arguments.tenfold_replay
    if arguments.tenfold_standard_ports and not is_asked:  # The tests would reach whatever is on those ports.
        raise pytest.UsageError("--tenfold-standard-ports needs --tenfold-explore")
    if (arguments.tenfold_postgres or arguments.tenfold_manage_py) and not is_asked:  # A marker is found too late.
        raise pytest.UsageError("--tenfold-postgres and --tenfold-manage-py need --tenfold-explore")
    # The marked tests of an isolated session need the cluster from the start too, since nothing else has its ports.
    is_isolated = arguments.tenfold_isolate or NAMESPACE_VARIABLE in os.environ
    # A further port must be guarded and served also if no test is marked.
    if (is_asked or is_isolated or arguments.tenfold_port) and not arguments.help and explore_hooks(config) is None:
        _start(config, arguments)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Set the variables before any of the user's code is imported, because that may create clients."""
    _start_if_asked(early_config, early_config.known_args_namespace)


def pytest_configure(config: pytest.Config) -> None:
    _start_if_asked(config, config.option)  # A conftest.py may have loaded this plugin.
    config.pluginmanager.register(ExplorationResults(config), RESULTS_NAME)
    config.addinivalue_line("markers", "tenfold_explore(enabled, faults, strict): explore this test with Tenfold")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Start the exploration for the marker alone. This comes last, so that deselected tests do not count."""
    if explore_hooks(config) is not None or not any(map(has_enabled_marker, items)):
        return
    try:
        _start(config, config.option)
    except pytest.UsageError as error:
        if not hasattr(config, "workerinput"):
            raise
        config.pluginmanager.register(_FailMarkedTests(str(error)))


class _FailMarkedTests:
    """Stands in for a usage error in a worker of xdist, which would report that as its own crash."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        if has_enabled_marker(item):
            pytest.fail(self._reason, pytrace=False)


def has_enabled_marker(item: pytest.Item) -> bool:
    mark = item.get_closest_marker("tenfold_explore")
    return mark is not None and mark.kwargs.get("enabled") is not False
