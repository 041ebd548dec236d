"""Run a test with its fixtures once, and keep its reports from the terminal, JUnit and xdist.

pytest expects to run each test once, and passes each report on at once. Here a test runs many times, and whether it
has a finding is known only at the end of the session. So this calls pytest's own `runtestprotocol`, with the hook that
publishes reports replaced by one that collects them. `hooks.py` later publishes those of the ordinary run; those of
reruns are dropped.
"""

from __future__ import annotations

import threading
import warnings
from collections.abc import Callable, Collection
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from .messages import Ending, Raised
from .observer import Observer
from .stacks import Stacks

STACKS_OF_RERUNS = pytest.StashKey[Stacks]()


class _Hooks:
    """Stands in for a node's hooks, and replaces some of them."""

    def __init__(self, hooks: object, **replaced: Callable[..., object]) -> None:
        self._hooks = hooks
        vars(self).update(replaced)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._hooks, name)


class ItemRun:
    """One run. `checkpoints` and `on_checkpoint` are for its `Observer`."""

    def __init__(
        self,
        item: pytest.Function,
        *,
        is_rerun: bool = False,
        checkpoints: Collection[int] = (),
        on_checkpoint: Callable[[int], object] = id,
    ) -> None:
        self.item = item
        self.is_rerun = is_rerun
        self.reports: list[pytest.TestReport] = []
        # The reruns of a test meet the same stacks.
        self._stacks = item.stash.setdefault(STACKS_OF_RERUNS, Stacks(item)) if is_rerun else Stacks(item)
        self.observer = Observer(self._stacks, checkpoints, on_checkpoint)
        self._hooks = item.ihook
        self._raised: Raised | None = None

    @property
    def ending(self) -> Ending:
        """How the run has ended, with the observations of its body."""
        output = next((report.longreprtext for report in self.reports if report.failed), "")
        # The report of a subtest has a subclass, and a skipped subtest does not skip its test.
        is_skipped = any(report.skipped for report in self.reports if type(report) is pytest.TestReport)
        return self.observer.complete(Ending(self._raised, is_skipped, output))

    def perform(self, next_node: Any) -> None:
        """Run the test, and tear down the fixtures that the item or collector `next_node` does not share."""
        item = self.item
        replaced: dict[str, Callable[..., object]] = {
            "pytest_runtest_logreport": lambda report: self.reports.append(report),
            "pytest_runtest_makereport": self._make_report,
        }
        # Recording the warnings of a rerun keeps them out of pytest's summary.
        with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings(record=self.is_rerun):
            if self.is_rerun:
                replaced["pytest_exception_interact"] = lambda **_: None  # --pdb must not stop at each fault.
                self._silence_rerun(patch)
            hooks_for = item.session.gethookproxy
            patch.setattr(item.session, "gethookproxy", lambda path: _Hooks(hooks_for(path), **replaced))
            self.observer.senders.watch(patch)
            runtestprotocol(item, nextitem=next_node)
        _forget_run(item)
        if not self.is_rerun:  # Its report may be held back until the session ends.
            self.observer.senders.forget_writes()

    def _silence_rerun(self, patch: pytest.MonkeyPatch) -> None:
        """Keep a rerun's expected failures cheap, and out of what pytest reports about the ordinary run."""
        ignore_leaks()
        patch.setattr(self.item, "user_properties", [])
        for name in ("repr_failure", "_repr_failure_py"):  # The second one is for fixtures.
            patch.setattr(self.item, name, lambda failure, **_: self._stacks.format_failure(failure.value))
        patch.setattr(threading, "excepthook", self.observer.note_lost_thread)

    def _make_report(self, item: pytest.Item, call: pytest.CallInfo[None]) -> pytest.TestReport:
        """Make the report of a phase as usual, and describe the first exception while its frames still exist."""
        report: pytest.TestReport = self._hooks.pytest_runtest_makereport(item=item, call=call)
        if report.failed and self._raised is None:
            self._raised = self.observer.describe(call.excinfo.value) if call.excinfo else Raised(report.longreprtext)
        return report


def ignore_leaks() -> None:
    """A fault leaves connections unclosed. Their warnings may be errors, and would fail whichever run collects them."""
    warnings.simplefilter("ignore", ResourceWarning)
    warnings.simplefilter("ignore", pytest.PytestUnraisableExceptionWarning)


def _forget_run(item: pytest.Function) -> None:
    """Drop what pytest keeps from a run: its output, unittest's further errors, and the instance of its class."""
    item._report_sections.clear()
    vars(item).pop("_excinfo", None)
    vars(item).pop("_instance", None)
    if isinstance(item.parent, pytest.Class):
        item._obj = None
