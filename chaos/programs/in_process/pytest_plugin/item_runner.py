"""Carry out the explorer's commands: tear fixtures down, run tests, and announce the phases of each run."""

from __future__ import annotations

import itertools
import unittest
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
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
    Progress,
    Refused,
    Release,
    Released,
    RepeatSetup,
    RunTest,
    Stop,
)
from .stacks import TimedOut


class ItemRunner:
    """A plugin. `on_run_end` is called after each run."""

    def __init__(self, link: ExplorerLink, run_setup: Callable[[], None]) -> None:
        self._run_setup = run_setup
        self.first_runs: dict[str, ItemRun] = {}
        self.current: ItemRun | None = None
        self.has_open_request = False
        self.on_run_end: Callable[[], None] = lambda: None
        self._link = link
        self._items: dict[str, pytest.Function] = {}
        self._next_node: Any = None
        self._phase = Phase.FIXTURE
        self._fixture_numbers = itertools.count(1)
        self._shared_fixtures: set[int] = set()

    def add(self, item: pytest.Function, next_node: Any) -> None:
        """Prepare the ordinary run of a test, which keeps the fixtures that `next_node` shares."""
        self._items[item.nodeid] = item
        self._next_node = next_node

    def request(self, message: object, session: pytest.Session) -> Any:
        """Send a request, follow the explorer's commands, and return the result. Raises UsageError if it is refused."""
        answer: object | None = message
        self.has_open_request = True
        while not isinstance(command := self._link.exchange(answer), Done):
            if isinstance(command, Refused):
                raise pytest.UsageError(command.reason)
            if isinstance(command, Release):
                release(session, self._items.get(command.test or ""), command.scope)
                answer = Released(sorted(self._shared_fixtures))
            elif isinstance(command, RunTest):
                answer = self._run(command)
            elif isinstance(command, RepeatSetup):
                self._run_setup()
                answer = Continue()
            else:
                _show(command, session.config)
                answer = None
        self.has_open_request = False
        return command.result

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
        self.current, self._link.observer, self._phase = run, run.observer, Phase.FIXTURE
        shorten_backoff(command.has_short_backoff)
        try:
            if command.is_rerun:  # Plugins wrap this hook to set up warning filters and the messages of assertions.
                item.ihook.pytest_runtest_protocol(item=item, nextitem=item.parent)
            else:
                self.first_runs[command.test] = run
                run.perform(self._next_node)
        finally:
            self.current, self._link.observer = None, None
            shorten_backoff(False)
            self.on_run_end()
        return run.ending

    def perform_rerun(self) -> None:
        """The body of `pytest_runtest_protocol` for the current rerun."""
        assert self.current is not None
        item = self.current.item
        if cancel_timer := getattr(item.ihook, "pytest_timeout_cancel_timer", None):
            cancel_timer(item=item)  # pytest-timeout may end the process, and the explorer has a limit of its own.
        self.current.perform(item.parent)

    def _enter(self, phase: Phase, finished_fixture: int = 0) -> None:
        self._phase = phase
        self._link.exchange(PhaseChange(phase, finished_fixture))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, None]:
        outer_phase = self._phase
        is_shared = fixturedef.scope != "function"
        if self.current is None or not (is_shared or outer_phase is Phase.BODY):
            yield
            return
        number = next(self._fixture_numbers) if is_shared else 0
        if is_shared:
            self._shared_fixtures.add(number)
            fixturedef.addfinalizer(lambda: self._shared_fixtures.discard(number))
        self._enter(Phase.SHARED_FIXTURE if is_shared else Phase.FIXTURE)
        yield
        self._enter(outer_phase, number)

    @contextmanager
    def _body(self, run: ItemRun) -> Iterator[None]:
        self._enter(Phase.BODY)
        try:
            with run.observer.tracing() if run.is_rerun else nullcontext():
                yield
        finally:
            self._enter(Phase.TEARDOWN)

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, None]:
        with ExitStack() as stack:
            if self.current is not None:
                body = self._body(self.current)
                instance = getattr(item, "instance", None) or getattr(item, "_testcase", None)
                if isinstance(instance, unittest.TestCase):
                    # Here the call includes setUp and tearDown, which are fixtures.
                    name = "_callTestMethod"
                    setattr(instance, name, body(getattr(instance, name)))
                else:
                    stack.enter_context(body)
            yield


def release(session: pytest.Session, item: pytest.Item | None, scope: str = "session") -> BaseException | None:
    """Tear down the fixtures that `item` does not share, and all up to `scope`. Return the error, if one fails."""
    kept = None if item is None else _enclosing_node(item, scope)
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
    classes = (pytest.Class, pytest.Module, pytest.Package, pytest.Session)[SCOPES.index(scope) :]
    return next((node for node in reversed(item.listchain()) if isinstance(node, classes)), None)


def _show(progress: Progress, config: pytest.Config) -> None:
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None and not hasattr(config, "workerinput"):
        terminal.ensure_newline()
        if terminal._tw.width_of_current_line:
            terminal.line("")
        terminal.line(f"Tenfold: {progress.text}")
        terminal.flush()
