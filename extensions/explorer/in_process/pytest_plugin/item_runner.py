"""Carry out the explorer's commands: tear fixtures down, run tests, and announce the phases of each run.

pytest asks, but the explorer leads. While a request is open, pytest's main thread does whatever it is told:

    pytest                      explorer
    Case(test)            -->
    tears fixtures down   <--   Release
    runs the test         <--   RunTest
                          <--   Done(result)

A run announces each `Phase`, because only the requests of the body get faults, and because the data is saved after each
shared fixture. pytest's hooks show where the phases begin.
"""

from __future__ import annotations

import itertools
import unittest
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import replace
from typing import Any

import pytest

from ..backoff import shorten_backoff
from .item_run import ItemRun
from .link import ExplorerLink
from .messages import (
    SCOPES,
    Checkpoint,
    Continue,
    Done,
    Ending,
    Phase,
    PhaseChange,
    Refused,
    Release,
    Released,
    RepeatSetup,
    RunTest,
    Stop,
)
from .recovery import end_broken_transactions
from .stacks import TimedOut
from .web.http_run import HttpRun, WebContext


class ItemRunner:
    """A plugin. `on_run_start` and `on_run_end` are called around each run."""

    def __init__(self, link: ExplorerLink, run_setup: Callable[[], None], web: WebContext) -> None:
        self.first_runs: dict[str, ItemRun] = {}
        """The ordinary run of each test, until the hooks take it."""
        self.current: ItemRun | None = None
        self.has_open_request = False
        """It stays True if an exception, such as Ctrl-C, has interrupted a request."""
        self.on_run_start: Callable[[], None] = lambda: None
        self.on_run_end: Callable[[], None] = lambda: None
        self._run_setup = run_setup
        self._link = link
        self._web = web
        self._is_observed = False
        self._items: dict[str, pytest.Function] = {}
        self._next_node: Any = None
        self._phase = Phase.FIXTURE
        self._fixture_numbers = itertools.count(1)
        self._shared_fixtures: set[int] = set()  # the numbers of those that are set up

    def add(self, item: pytest.Function, next_node: Any) -> None:
        """Prepare the ordinary run of a test, which keeps the fixtures that `next_node` shares."""
        self._items[item.nodeid] = item
        self._next_node = next_node

    def request(self, message: object, session: pytest.Session) -> Any:
        """Send a request, follow the explorer's commands, and return the result. Raises UsageError if it is refused."""
        self.has_open_request = True
        with self._link.status.opened():
            command = self._link.exchange(message)
            while not isinstance(command, Done):
                command = self._link.exchange(self._carry_out(command, session))
        self.has_open_request = False
        return command.result

    def _carry_out(self, command: Any, session: pytest.Session) -> object:
        """Return the answer to a command."""
        if isinstance(command, Refused):
            raise pytest.UsageError(command.reason)
        if isinstance(command, Release):
            release(session, self._items.get(command.test or ""), command.scope)
            return Released(sorted(self._shared_fixtures))
        if isinstance(command, RunTest):
            return self._run(command)
        assert isinstance(command, RepeatSetup)
        self._run_setup()
        return Continue()

    def stop(self) -> Any:
        """End the request that an exception has interrupted, and return its result."""
        command = self._link.exchange(Stop())
        while not isinstance(command, Done):
            command = self._link.exchange(None)
        return command.result

    def _run(self, command: RunTest) -> Ending:
        item = self._items[command.test]
        run = ItemRun(
            item,
            is_rerun=command.is_rerun,
            checkpoints=command.checkpoints,
            on_checkpoint=lambda step: self._link.exchange(Checkpoint(step)),
        )
        self.on_run_start()
        self.current = run
        self._link.observer = run.observer
        self._phase = Phase.FIXTURE
        self._is_observed = command.is_observed
        http = self._web.run = HttpRun(
            self._link, self._web.replacements, commits=command.commits, is_rerun=command.is_rerun
        )
        shorten_backoff(command.has_short_backoff)
        try:
            if command.is_rerun:  # Plugins wrap this hook to set up warning filters and the messages of assertions.
                item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
            else:
                self.first_runs[command.test] = run
                run.perform(self._next_node)
        finally:
            self.current = None
            self._link.observer = None
            self._web.run = None
            shorten_backoff(False)
            self.on_run_end()
        if command.is_rerun:
            end_broken_transactions()
        obstacles, unraced = tuple(http.obstacles), tuple(http.unraced_requests)
        return replace(run.ending, race_obstacles=obstacles, unraced_requests=unraced, can_commit=http.can_commit)

    def perform_rerun(self) -> None:
        """The body of `pytest_runtest_protocol` for the current rerun."""
        assert self.current is not None
        item = self.current.item
        if cancel_timer := getattr(item.ihook, "pytest_timeout_cancel_timer", None):
            cancel_timer(item=item)  # pytest-timeout may end the process, and the explorer has a limit of its own.
        self.current.perform(item.parent)

    def _enter(self, phase: Phase, finished_fixture: int = 0) -> None:
        """Announce a phase, and wait until the explorer has saved or dumped the data."""
        self._phase = phase
        self._link.exchange(PhaseChange(phase, finished_fixture))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, None]:
        """Announce a shared fixture, and one that the body asks for with `getfixturevalue`."""
        outer_phase = self._phase
        is_shared = fixturedef.scope != "function"
        changes_phase = is_shared or outer_phase is Phase.BODY
        if self.current is None or not changes_phase:
            yield
            return
        number = 0
        if is_shared:
            number = next(self._fixture_numbers)
            self._shared_fixtures.add(number)
            fixturedef.addfinalizer(lambda: self._shared_fixtures.discard(number))
        self._enter(Phase.SHARED_FIXTURE if is_shared else Phase.FIXTURE)
        yield
        self._enter(outer_phase, number)

    @contextmanager
    def _body(self, run: ItemRun) -> Iterator[None]:
        assert self._web.run is not None
        self._enter(Phase.BODY)
        try:
            tracing = run.observer.tracing() if self._is_observed else nullcontext()
            with self._web.run.body(), run.observer.senders.logging(), tracing:
                yield
        finally:
            self._enter(Phase.TEARDOWN)

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, None]:
        """Announce the body, and observe it."""
        with ExitStack() as stack:
            if self.current is not None:
                body = self._body(self.current)
                instance = getattr(item, "instance", None) or getattr(item, "_testcase", None)
                if isinstance(instance, unittest.TestCase):
                    # Here the call includes setUp and tearDown, which are fixtures. So `body` decorates the method.
                    name = "_callTestMethod"
                    setattr(instance, name, body(getattr(instance, name)))
                else:
                    stack.enter_context(body)
            yield


def release(session: pytest.Session, item: pytest.Item | None, scope: str = "session") -> BaseException | None:
    """Tear down the fixtures that `item` does not share, and all up to `scope`. Return the error, if one fails."""
    kept = None if item is None else _enclosing_node(item, scope)
    # Outside a test, pytest captures no output, and a teardown would print into the terminal.
    capture = session.config.pluginmanager.get_plugin("capturemanager")
    if capture is not None:
        capture.resume_global_capture()
    try:
        session._setupstate.teardown_exact(kept)
    except (Exception, TimedOut, pytest.fail.Exception) as error:  # A fault may have broken a fixture's connection.
        return error
    finally:
        if capture is not None:
            capture.suspend_global_capture(in_=False)
            capture.read_global_capture()
    return None


def _enclosing_node(item: pytest.Item, scope: str) -> Any:
    """Return the innermost collector of a test whose fixtures have a wider scope than `scope`, or None."""
    # Each of these collectors has the scope after the one at the same place in SCOPES.
    classes = (pytest.Class, pytest.Module, pytest.Package, pytest.Session)[SCOPES.index(scope) :]
    return next((node for node in reversed(item.listchain()) if isinstance(node, classes)), None)
