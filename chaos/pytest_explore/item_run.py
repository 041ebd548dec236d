"""Run a test with its fixtures once more, and keep its reports from the terminal, JUnit and xdist."""

from __future__ import annotations

import threading
import warnings
from collections.abc import Callable
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from tenfold.chaos.in_process.backoff import shorten_backoff
from tenfold.chaos.pytest_explore.messages import Ending, Raised
from tenfold.chaos.pytest_explore.stacks import Stacks


class _Hooks:
    """Stands in for a node's hooks, and replaces some of them."""

    def __init__(self, hooks: object, **replaced: Callable[..., object]) -> None:
        self._hooks = hooks
        vars(self).update(replaced)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._hooks, name)


class ItemRun:
    """One run. `is_reset_due` is asked before the teardown, which then includes the fixtures of all scopes."""

    def __init__(self, item: pytest.Function, is_reset_due: Callable[[], bool]) -> None:
        self.reports: list[pytest.TestReport] = []
        self.stacks = Stacks(item)
        self._item = item
        self._hooks = item.ihook
        self._is_reset_due = is_reset_due
        self._raised: Raised | None = None
        self._thread_errors: set[str] = set()

    def perform(self, next_item: pytest.Item | None, *, is_rerun: bool, has_faults: bool) -> Ending:
        item = self._item
        replaced: dict[str, Callable[..., object]] = {
            "pytest_runtest_logreport": lambda report: self.reports.append(report),
            "pytest_runtest_makereport": self._make_report,
            "pytest_runtest_teardown": self._tear_down,
        }
        with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings(record=is_rerun):
            if is_rerun:
                forget_run(item)
                replaced["pytest_exception_interact"] = lambda **_: None
                patch.setattr(item, "user_properties", [])
                patch.setattr(item, "repr_failure", lambda failure: self.stacks.format_failure(failure.value))
                patch.setattr(threading, "excepthook", self._note_lost_thread)
            hooks_for = item.session.gethookproxy
            patch.setattr(item.session, "gethookproxy", lambda path: _Hooks(hooks_for(path), **replaced))
            self.stacks.watch_sockets(patch)
            shorten_backoff(has_faults)
            try:
                runtestprotocol(item, nextitem=next_item)
            finally:
                shorten_backoff(False)
        output = next((report.longreprtext for report in self.reports if report.failed), "")
        is_skipped = any(report.skipped for report in self.reports if type(report) is pytest.TestReport)
        return Ending(self._raised, is_skipped, frozenset(self._thread_errors), output)

    def _make_report(self, item: pytest.Item, call: pytest.CallInfo[None]) -> pytest.TestReport:
        report: pytest.TestReport = self._hooks.pytest_runtest_makereport(item=item, call=call)
        if report.failed and self._raised is None:
            self._raised = self.stacks.describe(call.excinfo.value) if call.excinfo else Raised(report.longreprtext)
        return report

    def _tear_down(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        self._hooks.pytest_runtest_teardown(item=item, nextitem=None if self._is_reset_due() else nextitem)

    def _note_lost_thread(self, arguments: threading.ExceptHookArgs) -> None:
        self._thread_errors.add(arguments.exc_type.__qualname__)


def forget_run(item: pytest.Function) -> None:
    """Drop what pytest keeps from a run: its output, unittest's further errors, and the instance of its class."""
    item._report_sections.clear()
    vars(item).pop("_excinfo", None)
    if vars(item).pop("_instance", None) is not None:
        item._obj = None
