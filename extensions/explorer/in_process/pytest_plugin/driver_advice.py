"""If the lack of a driver for Postgres fails any part of a session, end the output with the command that installs it.

Such a failure is likely at a first run: `DATABASE_URL` now names Postgres, where the project has always used SQLite.
The other likely one is a Django project whose settings pytest does not know.
"""

from __future__ import annotations

import atexit
import re
import sys
from collections.abc import Generator
from typing import Any

import pytest

from .databases.drivers import advise_on_driver

LACKS_SETTINGS = re.compile("settings are not configured|Skipped: no Django settings")
SETTINGS_ADVICE = (
    "Django has no settings; after `--`, add --ds=MODULE, or --tenfold-manage-py=FILE for a script such as runtests.py"
)


class DriverAdvice:
    """A plugin. Django's settings and a `conftest.py` are imported before pytest has a terminal summary."""

    def __init__(self) -> None:
        self._advice: str | None = None
        atexit.register(self._print)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_load_initial_conftests(self) -> Generator[None, Any, None]:
        outcome = yield
        if outcome.excinfo:
            self._note(outcome.excinfo[1])

    pytest_cmdline_main = pytest_load_initial_conftests

    def pytest_internalerror(self, excrepr: object) -> None:
        self._note(excrepr)

    def pytest_collectreport(self, report: Any) -> None:
        if report.failed or (report.skipped and LACKS_SETTINGS.search(str(report.longrepr))):
            self._note(report.longrepr)

    pytest_runtest_logreport = pytest_collectreport

    def _note(self, error: object) -> None:
        self._advice = self._advice or advise_on_driver(str(error))
        if self._advice is None and LACKS_SETTINGS.search(str(error)):
            self._advice = SETTINGS_ADVICE

    def _print(self) -> None:
        if self._advice:
            sys.stdout.flush()
            sys.stderr.write(f"Tenfold: {self._advice}\n")
