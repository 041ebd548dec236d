"""The hooks that explore tests. The plugin registers them once an option or a marker asks for that."""

from __future__ import annotations

import os
import time
import unittest
from argparse import Namespace
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path

import msgspec
import pytest

from tenfold.chaos.pytest_explore.item_run import ItemRun, forget_run
from tenfold.chaos.pytest_explore.link import ExplorerLink
from tenfold.chaos.pytest_explore.messages import Case, CaseResult, Phase, RunTest
from tenfold.chaos.pytest_explore.options import MARKER, options_for, parse_options
from tenfold.client.sync_faults import SyncLocalFaults
from tenfold.client.testing.cluster import ClusterFixture
from tenfold.cluster.errors import TenfoldError

BUDGET_SHARE_MIN = 0.2
"""Most tests need no time, so a test may take this much of the budget even if an equal share is less."""


class ExploredCluster(ClusterFixture):
    """Stops a test that injects faults itself. That test is run on an ordinary cluster instead."""

    has_refused = False

    @property
    def faults(self) -> SyncLocalFaults:
        self.has_refused = True
        pytest.skip("the test injects its own faults")


class ExploreHooks:
    def __init__(self, arguments: Namespace, directory: Callable[[], Path]) -> None:
        self.options = parse_options(arguments)
        self.is_exploring = False
        self._directory = directory
        self._resources = ExitStack()
        self._left_s = self.options.budget_s
        self._phase = Phase.FIXTURE
        self._test_count = 0
        self._pid = os.getpid()
        self._initial_variables: set[str] = set()

    @cached_property
    def cluster(self) -> ExploredCluster:
        cluster = ExploredCluster(
            nodes=1, shards=1, deduplicate_retries=False, standard_ports=self.options.standard_ports
        )
        self._resources.callback(cluster.discard)
        try:
            cluster.launch()
        except TenfoldError as error:
            raise pytest.UsageError(f"cannot start Tenfold: {error.message}") from None
        return cluster

    @cached_property
    def _link(self) -> ExplorerLink:
        link = ExplorerLink(self.cluster.layout.root)
        self._resources.callback(link.close)
        return link

    def set_variables(self) -> None:
        """Point the environment at the cluster for the rest of the session."""
        self._resources.enter_context(self.cluster.running_test())
        self._initial_variables = set(os.environ)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_setupnodes(self) -> None:
        """Keep workers from inheriting the variables that a conftest.py has derived from this cluster's.

        Each worker has its own cluster and imports that file again, but `setdefault` would keep the inherited value.
        """
        endpoints, _ = self.cluster.endpoints()
        own_values = {address.rpartition(":")[2] for address in (*endpoints.values(), *self.cluster.addresses.values())}
        if (protocols := self.cluster.settings.protocols) and protocols.secret:
            own_values.add(protocols.secret)
        for name in os.environ.keys() - self._initial_variables:
            if any(value in os.environ[name] for value in own_values):
                del os.environ[name]

    def close(self) -> None:
        if os.getpid() == self._pid:  # A test may have forked.
            self._resources.close()

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        if self.options.replay:
            session.config.args = [self.options.replay.test]

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        for item in session.items:
            options_for(item, self.options)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        is_wanted = self.options.is_enabled or options_for(item, self.options).is_enabled
        if not is_wanted or not isinstance(item, pytest.Function):
            return None
        if item.get_closest_marker("tenfold"):
            return self._run_on_own_cluster(item, nextitem)
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        with ExitStack() as stack:
            if not self.options.is_enabled:  # The present fixtures were set up without the cluster's variables.
                item.session._setupstate.teardown_exact(None)
                stack.enter_context(self.cluster.running_test())
            reports, result = self._explore(item, nextitem)
        if self.cluster.has_refused:
            self.cluster.has_refused = False
            forget_run(item)
            return self._run_on_own_cluster(item, nextitem)
        return _publish(item, reports, result)

    def _run_on_own_cluster(self, item: pytest.Function, next_item: pytest.Item | None) -> bool:
        """Run a test once, without sharing any fixture with the explored tests."""
        item.session._setupstate.teardown_exact(None)
        self._delete_fixture_data()
        run = ItemRun(item, is_reset_due=lambda: True)
        run.perform(next_item, is_rerun=False, has_faults=False)
        self._delete_fixture_data()
        return _publish(item, run.reports, CaseResult(item.nodeid, "excluded"))

    def _delete_fixture_data(self) -> None:
        """Reset the explored cluster, to which the session's variables lead the shared fixtures of every test."""
        if self.options.is_enabled:
            self.cluster.reset()

    def _case(self, item: pytest.Item, *, is_last: bool) -> Case:
        options = options_for(item, self.options)
        tests_left = 1 if is_last else max(1, len(item.session.items) - self._test_count)
        self._test_count += 1
        budget_s = min(self._left_s, max(self._left_s / tests_left, options.budget_s * BUDGET_SHARE_MIN))
        return Case(
            item.nodeid,
            item.path,
            self._directory(),
            budget_s if options.is_enabled else 0.0,
            options.timeout_s,
            options.faults,
            options.strict,
            options.accepted,
            is_marked=item.get_closest_marker(MARKER) is not None,
            standard_ports=options.standard_ports,
            replay=options.replay.plan if options.replay else (),
        )

    def _explore(
        self, item: pytest.Function, next_item: pytest.Item | None
    ) -> tuple[list[pytest.TestReport], CaseResult]:
        """Run a test as often as the explorer asks. Return the reports of the first run, and the result."""
        reports: list[pytest.TestReport] = []
        message = self._link.exchange(self._case(item, is_last=next_item is None))
        while isinstance(message, RunTest):
            start_s = time.monotonic()
            run = ItemRun(item, is_reset_due=lambda: self._enter(Phase.TEARDOWN))
            self._link.stacks, self._phase, self.is_exploring = run.stacks, Phase.FIXTURE, True
            try:
                ending = run.perform(next_item, is_rerun=bool(reports), has_faults=message.has_faults)
            finally:
                self._link.stacks, self.is_exploring = None, False
                self.cluster.close_client()
            if cancel_timer := getattr(item.ihook, "pytest_timeout_cancel_timer", None):
                cancel_timer(item=item)  # The limit of pytest-timeout is meant for one run.
            message = self._link.exchange(ending)
            if reports:
                self._left_s -= time.monotonic() - start_s
            reports = reports or run.reports
        is_enabled = options_for(item, self.options).is_enabled
        return reports, message if is_enabled else CaseResult(item.nodeid, "excluded")

    def _enter(self, phase: Phase) -> bool:
        """Announce a phase, and return whether the cluster will be reset after this run."""
        self._phase = phase
        return bool(self._link.exchange(phase))

    @contextmanager
    def _during(self, phase: Phase, afterwards: Phase) -> Iterator[None]:
        self._enter(phase)
        try:
            yield
        finally:
            self._enter(afterwards)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, None]:
        phase = Phase.FIXTURE if fixturedef.scope == "function" else Phase.SHARED_FIXTURE
        with ExitStack() as stack:
            if self.is_exploring and phase is not self._phase:
                stack.enter_context(self._during(phase, self._phase))
            yield

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, None]:
        body = self._during(Phase.BODY, Phase.TEARDOWN)
        instance = getattr(item, "instance", None)
        with ExitStack() as stack:
            if self.is_exploring and isinstance(instance, unittest.TestCase):
                # Here the call includes setUp and tearDown, which are fixtures.
                name = "_callTestMethod"
                setattr(instance, name, body(getattr(instance, name)))
            elif self.is_exploring:
                stack.enter_context(body)
            yield


def _publish(item: pytest.Item, reports: list[pytest.TestReport], result: CaseResult) -> bool:
    """Report a test's first run, as a failure if there are findings."""
    if result.failure:
        call = next(report for report in reversed(reports) if report.when == "call")
        failure = pytest.CallInfo.from_call(lambda: pytest.fail(result.failure, pytrace=False), "call")
        assert failure.excinfo is not None
        call.outcome, call.longrepr = "failed", item.repr_failure(failure.excinfo)
        vars(call).pop("wasxfail", None)  # With it, neither the exit code nor JUnit would count the failure.
    vars(reports[-1])["tenfold_exploration"] = msgspec.json.encode(result).decode()
    reports[-1].user_properties += [("tenfold_status", result.status), ("tenfold_plans_tried", result.tried)]
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True
