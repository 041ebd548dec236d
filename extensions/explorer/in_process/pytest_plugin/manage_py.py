"""Load Django's settings as `python manage.py test` would, so that pytest-django finds them.

Many a `manage.py` reads a `.env` file or chooses other settings for tests, and many settings look for "test" in
`sys.argv`. Reading the script's text would miss that. So it runs with that argument, up to Django's command line.
The `runtests.py` of a reusable application configures the settings itself. It is stopped where it would run its tests.
"""

from __future__ import annotations

import os
import runpy
import sys
from argparse import ArgumentParser
from contextlib import suppress
from importlib import import_module
from typing import Any

import pytest

SETTINGS_VARIABLE = "DJANGO_SETTINGS_MODULE"
DEFAULT_RUNNER = "django.test.runner.DiscoverRunner"
RUNNING_FUNCTIONS = (
    "django.test.runner.DiscoverRunner.run_tests",
    "django.test.runner.DiscoverRunner.setup_test_environment",
    "django.db.backends.base.creation.BaseDatabaseCreation.create_test_db",
    "unittest.TestProgram.__init__",
    "unittest.TextTestRunner.run",
    "pytest.main",
)
"""A script that calls one of these has finished with the settings."""
ADVICE = "put the settings into a module, and add --ds=MODULE after `--`"


class _CommandReached(BaseException):
    """Stops the script before Django runs the command."""


def load_settings(script: str, chosen_module: str | None) -> list[str]:
    """Return notes for the user. `chosen_module` is the value of `--ds`. Raises UsageError."""
    path = os.path.abspath(script)
    sys.path.insert(0, os.path.dirname(path))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "argv", [path, "test"])
        patch.setattr("django.core.management.ManagementUtility.execute", _stop)
        if chosen_module:  # The script may import the settings itself.
            os.environ[SETTINGS_VARIABLE] = chosen_module
        for function in RUNNING_FUNCTIONS:
            patch.setattr(function, _stop_running)
        _run(script)
        settings = import_module("django.conf").settings
        if settings.configured and not settings.SETTINGS_MODULE:
            if chosen_module:
                raise pytest.UsageError(f"{script} configures Django's settings itself, so --ds cannot apply")
            notes = [f"Django's settings are those that {script} configures"]
        elif module := chosen_module or os.environ.get(SETTINGS_VARIABLE):
            os.environ[SETTINGS_VARIABLE] = module
            notes = [f"Django's settings are {module}, loaded as by `{script} test`"]
        else:
            raise pytest.UsageError(f"{script} does not set {SETTINGS_VARIABLE}; {ADVICE}")
        runner = settings.TEST_RUNNER
    if runner != DEFAULT_RUNNER:
        notes.append(f"pytest does not use the TEST_RUNNER {runner}; move what the tests need of it to a conftest.py")
    return notes


def _run(script: str) -> None:
    try:
        with suppress(_CommandReached):
            runpy.run_path(os.path.abspath(script), run_name="__main__")
    except SystemExit as ending:
        raise pytest.UsageError(f"`{script} test` exited with {ending.code!r} before its tests; {ADVICE}") from None


def _stop_running(*_: object, **__: object) -> None:
    raise _CommandReached


def _stop(command_line: Any) -> None:
    """The script may have added `--settings` to Django's arguments."""
    parser = ArgumentParser(add_help=False)
    parser.add_argument("--settings")
    if module := parser.parse_known_args(command_line.argv[2:])[0].settings:
        os.environ[SETTINGS_VARIABLE] = module
    raise _CommandReached
