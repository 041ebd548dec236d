"""A pytest plugin that records each test's times. The make targets load it, and `make stages` reads the records.

A worker measures a test, and sends the record in the test's last report, which xdist passes on to the controller.
"""

import os
import subprocess
from dataclasses import asdict, dataclass
from functools import wraps
from time import monotonic, process_time

import pytest

from tests.times.records import Record, add_records


def pytest_addoption(parser):
    parser.addoption("--cpu-budget", type=float, help="Report if the tests use more CPU seconds than this.")


def pytest_configure(config):
    config.pluginmanager.register(Meter())
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Account(config.rootpath, config.option.cpu_budget))


@dataclass(frozen=True)
class Usage:
    wall_s: float
    cpu_s: float
    processes: int

    def __sub__(self, earlier):
        return Usage(self.wall_s - earlier.wall_s, self.cpu_s - earlier.cpu_s, self.processes - earlier.processes)


class Meter:
    """Measures the tests and the shared fixtures of one process."""

    def __init__(self):
        self._processes = 0
        self._start = self._usage()
        self._usage_by_fixture = {}
        self._set_up_by_this_test = set()
        self._watch_for_processes()

    def _watch_for_processes(self):
        """An audit hook would see more, but it slows every call of `id` and `open`."""
        start_process = subprocess.Popen.__init__

        @wraps(start_process)
        def count_and_start(*arguments, **options):
            self._count_process()
            start_process(*arguments, **options)

        subprocess.Popen.__init__ = count_and_start
        os.register_at_fork(before=self._count_process)

    def _count_process(self):
        self._processes += 1

    def _usage(self):
        times = os.times()
        cpu_s = process_time() + times.children_user + times.children_system
        return Usage(monotonic(), cpu_s, self._processes)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self):
        self._start = self._usage()
        self._set_up_by_this_test.clear()
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        if fixturedef.scope == "function":
            return (yield)
        start = self._usage()
        try:
            return (yield)
        finally:
            self._usage_by_fixture[fixturedef.argname] = self._usage() - start
            self._set_up_by_this_test.add(fixturedef.argname)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        if call.when == "teardown":
            report.times = asdict(self._record_of(item))
        return report

    def _record_of(self, item):
        own = self._usage() - self._start
        reused_names = (self._usage_by_fixture.keys() & set(item.fixturenames)) - self._set_up_by_this_test
        reused = [self._usage_by_fixture[name] for name in reused_names]
        starts_program = any(usage.processes for usage in (own, *reused))
        return Record(
            stage=item.config.option.stage,
            wall_s=round(own.wall_s, 3),
            cpu_s=round(own.cpu_s, 3),
            shared_cpu_s=round(sum(usage.cpu_s for usage in reused), 3),
            needs_host=starts_program or item.get_closest_marker("skipif") is not None,
            is_marked_long=any(not marker.kwargs.get("listed") for marker in item.iter_markers("long")),
        )


class Account:
    """Collects the records of a run, stores them, and compares their CPU time with the budget."""

    def __init__(self, root, budget_s):
        self._root = root
        self._budget_s = budget_s
        self._records = {}
        self._incomplete = set()

    def pytest_runtest_logreport(self, report):
        if not report.passed:  # A test that ended early has not shown what it costs.
            self._incomplete.add(report.nodeid)
        if hasattr(report, "times") and report.nodeid not in self._incomplete:
            self._records[report.nodeid] = Record(**report.times)

    def pytest_sessionfinish(self):
        if self._records:
            add_records(self._root, self._records)

    def pytest_terminal_summary(self, terminalreporter):
        if self._budget_s is None:
            return
        used_s = sum(record.cpu_s for record in self._records.values())
        terminalreporter.line(f"test: {used_s:.0f} s of CPU time, of a budget of {self._budget_s:.0f} s")
        if used_s > self._budget_s:
            terminalreporter.line("test: over budget; `make stages` makes the costliest tests long", yellow=True)
