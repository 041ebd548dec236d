"""The hooks that explore a suite. The plugin registers them once an option or a marker asks for that.

They replace pytest's way of running a test, and add a phase at the end of the session:

1. `start` has the explorer start a cluster, and points the environment at it before the user's code is imported.
2. `pytest_runtest_protocol` gives each test its *ordinary run*, without faults and in pytest's order. If the test has
   no plans, its reports are published at once. Otherwise they are held back.
3. `pytest_runtestloop` lets the explorer spend the budget on all held tests together. It then publishes their reports,
   and turns that of a test with a finding into a failure.

So `test_offline`, which sends no request, shows its dot at once, and `test_deposit` shows its F at the very end.
"""

from __future__ import annotations

import gc
import importlib.util
import json
import os
import subprocess
import sys
import warnings
from argparse import Namespace
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from ..refused_ports import NAMESPACE_VARIABLE, RefusedPorts
from . import password_hashes
from .adapters import Adapters
from .adapters.advice import describe_tried_ports
from .databases.drivers import advise_on_driver
from .databases.hooks import DatabaseHooks
from .databases.server import Server
from .item_run import ItemRun, ignore_leaks
from .item_runner import ItemRunner, release
from .link import ExplorerLink, read_launch
from .manage_py import load_settings
from .marker import Marker, marker_error, read_marker
from .messages import (
    Case,
    CaseResult,
    CaseStatus,
    CheckFaults,
    Cluster,
    Explore,
    KeepData,
    Leave,
    Refused,
    Restart,
    Start,
    WarmUp,
)
from .restart import find_restart_obstacle, restart
from .stacks import DRIVERS
from .variables import variables_applied
from .web import install_web_adapters
from .web.http_run import WebContext
from .web.sqlite import announce_first_write
from .workers import count_workers, isolate_workers

SETUP_OUTPUT_CHARACTERS_MAX = 4000


class ExploreHooks:
    def __init__(self, config: pytest.Config, arguments: Namespace, directory: Callable[[], Path]) -> None:
        self.is_enabled = bool(arguments.tenfold_explore or arguments.tenfold_replay)
        """Whether the whole session is explored, and not only the marked tests."""
        self.has_own_faults = False
        """The fixture `tenfold` sets this when it stops a test that injects faults itself."""
        self._arguments = arguments
        self._directory = directory
        self._resources = ExitStack()
        self._pid = os.getpid()
        self._initial_variables: set[str] = set()
        self._waiting: dict[str, ItemRun] = {}  # the ordinary runs whose reports are held back
        self._adapters: Adapters | None = None
        self._databases: DatabaseHooks | None = None
        self._launch = read_launch(list(map(str, config.invocation_params.args)))
        self._link = ExplorerLink(self._launch, config)
        self._resources.callback(self._link.close)
        self.option_prefix = "--" if self._launch.command[0] == "tenfold" else "--tenfold-"
        """How the user writes an option: for `tenfold pytest`, or for pytest itself."""
        self._web = WebContext()
        self.runner = ItemRunner(self._link, self._run_setup, self._web)

    def start(self, config: pytest.Config) -> None:
        """Start the cluster. If the whole session is explored, point it at the cluster. Raises UsageError.

        If the suite must be isolated first, this does not return: pytest starts again in a network namespace.
        """
        options = vars(self._arguments)
        names = ("budget", "timeout", "faults", "accepted", "replay", "aws_fallback", "standard_ports", "redelivered")
        typed = {name: options[f"tenfold_{name}"] for name in (*names, "isolate", "port", "allow_host_servers")}
        # A replay repeats the whole command, whose paths and options choose the configuration. Workers prevent --pdb.
        command = [*self._launch.command, *(["-n0"] if "PYTEST_XDIST_WORKER" in os.environ else [])]
        start = Start(
            **typed,
            worker_count=count_workers(options),
            restart_obstacle=find_restart_obstacle(config),
            pytest_command=command,
        )
        with self._showing("starting a cluster"):
            answer = self._link.exchange(start)
        if isinstance(answer, Restart):
            self.close()
            restart(config, answer.prefix)
        if isinstance(answer, Refused):
            raise pytest.UsageError(answer.reason)
        self.cluster = Cluster(**answer.result)
        self._web.postgres_port = self.cluster.ports.get("postgres")
        self._web.cluster_ports = {*self.cluster.own_ports, *self.cluster.standard_ports.values()}
        install_web_adapters(self._web)
        announce_first_write(self._web, self._link.status.announce, self.option_prefix)
        # The explorer has inherited this variable. A pytest that a test starts must not take the namespace for its own.
        namespace = os.environ.pop(NAMESPACE_VARIABLE, None)
        if self.is_enabled:
            self._resources.enter_context(variables_applied(self.cluster.variables))
            self._initial_variables = set(os.environ)
            self._adapters = Adapters(self.cluster, RefusedPorts(namespace) if namespace else None)
            self._provide_databases(config)
        if self._arguments.tenfold_setup:
            with self._showing("running the setup"):
                self._run_setup()
        elif self._may_use_postgres(setup=""):  # It then starts while pytest collects the tests.
            self._link.exchange(WarmUp(["postgres"], waits_for_postgres=False))
        if script := self._arguments.tenfold_manage_py:
            if not os.path.isfile(script):
                raise pytest.UsageError(f"--tenfold-manage-py: {script} is not a file")
            self.cluster.notes.extend(load_settings(script, options.get("ds")))

    def _provide_databases(self, config: pytest.Config) -> None:
        replaces_sqlite = self._arguments.tenfold_postgres
        if "postgres" not in self.cluster.ports:
            if replaces_sqlite:
                raise pytest.UsageError(f"{self.option_prefix}postgres needs Postgres's server; see `tenfold doctor`")
            return
        databases = self._databases = DatabaseHooks(
            Server.of(self.cluster), self.cluster.notes, replaces_sqlite=replaces_sqlite
        )
        if replaces_sqlite:
            with self._showing("starting Postgres"):
                self._link.exchange(WarmUp(["postgres"]))
                databases.create_initial_data()
        databases.install()
        config.pluginmanager.register(databases)
        self._resources.callback(databases.close)
        self.runner.on_run_start = databases.begin_run

    def _keep_new_databases(self, session: pytest.Session) -> None:
        """Add a database that a test has asked for to the initial data, since dropping it would break pools."""
        if self._databases is not None and self._databases.has_unsaved_database:
            self.runner.request(Leave(), session)
            self._databases.create_initial_data()
            self.runner.request(KeepData(), session)

    @contextmanager
    def _showing(self, stage: str) -> Iterator[None]:
        with self._link.status.opened():
            self._link.status.show(stage)
            yield

    def _run_setup(self) -> None:
        if self._databases is not None:  # The cluster may have been emptied.
            self._databases.create_initial_data()
        command = self._arguments.tenfold_setup
        if not command:
            return
        # Postgres starts at its first connection, which on a busy host takes longer than a setup may wait.
        if self._may_use_postgres(command) and not self.runner.has_open_request:
            self._link.exchange(WarmUp(["postgres"]))
        with self._cluster_variables():
            process = subprocess.run(
                command, shell=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
            )
        if process.returncode:
            output = process.stdout.decode(errors="replace")[-SETUP_OUTPUT_CHARACTERS_MAX:]
            if self._databases is not None and self._databases.create_for_setup(output):
                self._run_setup()
                return
            hint = advise_on_driver(output) or describe_tried_ports(
                self._adapters.tried_ports() if self._adapters else ()
            )
            raise pytest.UsageError(f"the setup `{command}` exited with code {process.returncode}:\n{output}{hint}")

    def _may_use_postgres(self, setup: str) -> bool:
        """Guess, since starting Postgres in vain takes seconds."""
        if self._launch.python != sys.executable:  # Tenfold's own environment always has a driver.
            return any(map(importlib.util.find_spec, DRIVERS["postgres"]))
        scripts = [Path(word) for word in setup.split() if word.endswith((".py", ".sh")) and os.path.isfile(word)]
        return "DATABASE_URL" in setup or any(b"DATABASE_URL" in script.read_bytes() for script in scripts)

    @contextmanager
    def _cluster_variables(self) -> Iterator[None]:
        with nullcontext() if self.is_enabled else variables_applied(self.cluster.variables):
            yield

    def close(self) -> None:
        if os.getpid() == self._pid:  # A test may have forked.
            self._resources.close()

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_setupnodes(self, specs: Sequence[Any]) -> None:
        """Keep workers from inheriting the variables that a conftest.py has derived from this cluster's.

        Each worker has its own cluster and imports that file again, but `setdefault` would keep the inherited value.
        """
        isolate_workers(specs, self.cluster.worker_prefix)
        for name in os.environ.keys() - self._initial_variables if self.is_enabled else ():
            if any(str(port) in os.environ[name] for port in self.cluster.own_ports):
                del os.environ[name]

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        if self.cluster.replayed_tests:
            session.config.args = self.cluster.replayed_tests

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Start the protocols whose clients the suite has imported, and refuse a wrong marker before any test runs."""
        self._link.exchange(WarmUp([name for name, packages in DRIVERS.items() if sys.modules.keys() & packages]))
        for item in session.items:
            marker = read_marker(item)
            if marker and marker.faults is not None:
                answer = self._link.exchange(CheckFaults(marker.faults))
                if isinstance(answer, Refused):
                    raise marker_error(item, answer.reason)

    def pytest_report_collectionfinish(self) -> list[str]:
        return [f"Tenfold: {text}" for text in (self._adapters.advice() if self._adapters else self.cluster.notes)]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        """Give a test its ordinary run. Returning None leaves the test to pytest."""
        if self.runner.current is not None:  # The runner calls this hook for each rerun.
            self.runner.perform_rerun()
            return True
        marker = read_marker(item)
        is_wanted = self.is_enabled or (marker is not None and marker.enabled)
        if not is_wanted or not isinstance(item, pytest.Function):  # A doctest cannot be run again.
            return None
        if item.get_closest_marker("tenfold"):
            return self._run_on_own_cluster(item)
        if not self.is_enabled:  # The present fixtures were set up without the cluster's variables.
            release(item.session, None)
        # The session's fixtures outlive its last test, because the reruns need them.
        next_node = (nextitem or item.session) if self.is_enabled else None
        self.runner.add(item, next_node)
        with self._cluster_variables():
            result = self.runner.request(self._case(item, marker), item.session)
        run = self.runner.first_runs.pop(item.nodeid)
        self._keep_new_databases(item.session)
        if self.has_own_faults:
            self.has_own_faults = False
            return self._run_on_own_cluster(item)
        if result is None:
            self._waiting[item.nodeid] = run
        else:
            self._publish(run, self._with_limits(run, CaseResult(**result)))
        return True

    def _with_limits(self, run: ItemRun, result: CaseResult) -> CaseResult:
        """If a limit of Tenfold may have failed the ordinary run, name it beside the failure and in the summary."""
        failed = next((report for report in run.reports if report.failed), None)
        if failed is not None and self._databases is not None:
            for limit in self._databases.explain_failure(
                "\n".join([failed.longreprtext, result.reason, *result.notes])
            ):
                failed.sections.append(("Tenfold", limit))
                result.notes.append(limit)
        return result

    def _case(self, item: pytest.Item, marker: Marker | None) -> Case:
        choices = marker or Marker()
        is_worker = hasattr(item.config, "workerinput")
        return Case(
            item.nodeid,
            str(item.path),
            str(self._directory()),
            is_enabled=choices.enabled,
            is_marked=marker is not None,
            faults=choices.faults or self._arguments.tenfold_faults,
            strict=self._arguments.tenfold_strict if choices.strict is None else choices.strict,
            test_count=item.session.testscollected if self.is_enabled and not is_worker else 0,
        )

    def _run_on_own_cluster(self, item: pytest.Function) -> bool:
        """Run a test once, without sharing any fixture with the explored tests."""
        self.runner.request(Leave(), item.session)
        run = ItemRun(item)
        run.perform(None)
        self._publish(run, CaseResult(item.nodeid, CaseStatus.EXCLUDED))
        return True

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, Any, None]:
        """Once every test has had its ordinary run, explore those that are held back."""
        outcome = yield
        if self.runner.has_open_request:  # An exception, such as Ctrl-C, has ended the session in the middle of a test.
            for test, run in self._waiting.items():
                self._publish(run, CaseResult(test, CaseStatus.NO_TIME, complete=False, first_round_complete=False))
        elif self._waiting:
            is_stopping = outcome.excinfo is not None or session.shouldfail or session.shouldstop  # as after -x
            self._explore(session, has_time=not is_stopping)
        elif error := release(session, None):
            _fail_last_teardown(session, error)

    def _explore(self, session: pytest.Session, *, has_time: bool) -> None:
        hashes = password_hashes.PasswordHashes()
        with self._cluster_variables(), warnings.catch_warnings(), hashes.cached():
            ignore_leaks()
            try:
                results = self.runner.request(Explore(has_time), session)
            except (KeyboardInterrupt, SystemExit):
                results = self.runner.stop()
                session.shouldstop = "the exploration was interrupted"
            release(session, None)
            gc.collect()  # Leaked connections must warn now, while that is ignored.
        if hashes.are_costly and not all(result["complete"] for result in results):
            self.cluster.notes.append(password_hashes.ADVICE)
        for result in results:
            self._publish(self._waiting[result["test"]], CaseResult(**result))

    def _publish(self, run: ItemRun, result: CaseResult) -> None:
        """Report a test's ordinary run, as a failure if there are findings."""
        item, reports = run.item, run.reports
        if result.failure:
            _turn_into_failure(run, result.failure)
        # The result travels within a report, so that it also gets from a worker of xdist to the summary.
        session = self._adapters.observations() if self._adapters else {"advice": self.cluster.notes}
        result.notes += self._web.take_advice()
        vars(reports[-1])["tenfold_exploration"] = json.dumps({"result": asdict(result), **session})
        reports[-1].user_properties += [("tenfold_status", result.status.value), ("tenfold_plans_tried", result.tried)]
        with _as_current_item(item):
            item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
            for report in reports:
                item.ihook.pytest_runtest_logreport(report=report)
            item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)


def _turn_into_failure(run: ItemRun, text: str) -> None:
    """Rewrite the report of a passed test's call, as if it had ended with `pytest.fail(text)`."""
    call = next(report for report in reversed(run.reports) if report.when == "call")
    failure = pytest.CallInfo.from_call(lambda: pytest.fail(text, pytrace=False), "call")
    assert failure.excinfo is not None
    call.outcome = "failed"
    call.longrepr = run.item._repr_failure_py(failure.excinfo)
    vars(call).pop("wasxfail", None)  # With it, neither the exit code nor JUnit would count the failure.


@contextmanager
def _as_current_item(item: pytest.Item) -> Iterator[None]:
    """A worker of xdist passes on only the reports of the test that it believes to be running."""
    with pytest.MonkeyPatch.context() as patch:
        if hasattr(item.config, "workerinput"):
            for plugin in item.config.pluginmanager.get_plugins():
                if type(plugin).__name__ == "WorkerInteractor":
                    patch.setattr(plugin, "item_index", item.session.items.index(item))
        yield


def _fail_last_teardown(session: pytest.Session, error: BaseException) -> None:
    """Report the error of a session's fixture as pytest does: in the teardown of the last test."""

    def raise_again() -> None:
        raise error

    item = session.items[-1]
    report = pytest.TestReport.from_item_and_call(item, pytest.CallInfo.from_call(raise_again, "teardown"))
    with _as_current_item(item):
        item.ihook.pytest_runtest_logreport(report=report)
