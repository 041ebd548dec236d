"""A pytest plugin that runs a different sample of the selected tests each day.

`make test-rotating` loads it, and so does CI for the long tests that run alone.
"""

import hashlib
import time

import pytest

DEADLINE = pytest.StashKey[float]()
LEFT_OUT = pytest.StashKey[list]()


def pytest_addoption(parser):
    parser.addoption("--rotation", default="", help="Order the tests by this text, usually a date.")
    parser.addoption("--rotation-seconds", type=float, default=0, help="Start no further test after this many seconds.")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """Sort by a hash, so that a date gives the same order after tests have been added."""
    items.sort(key=lambda item: hashlib.sha256(f"{config.option.rotation} {item.nodeid}".encode()).digest())


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item):
    """Leave a test out if the time is used up. The first test always runs."""
    config = item.config
    if DEADLINE not in config.stash:
        config.stash[DEADLINE] = time.monotonic() + config.option.rotation_seconds
    elif time.monotonic() >= config.stash[DEADLINE]:
        config.stash.setdefault(LEFT_OUT, []).append(item.nodeid)
        return True
    return None


def pytest_terminal_summary(terminalreporter, config):
    if left_out := config.stash.get(LEFT_OUT, []):
        terminalreporter.line(f"test: no time was left for {len(left_out)} of the selected tests", yellow=True)
