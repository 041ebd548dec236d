"""A pytest plugin that compares the CPU time of the quick tests with their budget. `make test` loads it.

A test's time is that of its worker, and of the child processes that ended during it. Unlike the elapsed time, that
hardly depends on the machine's load. It does depend on the machine's speed, so an excess is reported and fails nothing.
"""

import os
from collections import Counter

import pytest

CANDIDATES_SHOWN = 15
SECONDS = pytest.StashKey[float]()


def pytest_addoption(parser):
    parser.addoption("--cpu-budget", type=float, required=True, help="Report if the tests use more CPU seconds.")


def pytest_configure(config):
    config.pluginmanager.register(Account(config.option.cpu_budget))


def _cpu_seconds():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item):
    item.stash[SECONDS] = _cpu_seconds()
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """The time travels in the test's last report, which xdist passes on."""
    report = yield
    if call.when == "teardown":
        report.cpu_seconds = _cpu_seconds() - item.stash[SECONDS]
    return report


class Account:
    def __init__(self, budget_s):
        self._budget_s = budget_s
        self._seconds_by_function = Counter()

    def pytest_runtest_logreport(self, report):
        self._seconds_by_function[report.nodeid.partition("[")[0]] += getattr(report, "cpu_seconds", 0)

    def pytest_terminal_summary(self, terminalreporter):
        used_s = self._seconds_by_function.total()
        terminalreporter.line(f"test: {used_s:.0f} s of CPU time, of a budget of {self._budget_s:.0f} s")
        if used_s > self._budget_s:
            terminalreporter.line("test: over budget; move some of these to tests/slow.txt", yellow=True)
            for function, seconds in self._seconds_by_function.most_common(CANDIDATES_SHOWN):
                terminalreporter.line(f"{seconds:5.1f} s  {function}")
