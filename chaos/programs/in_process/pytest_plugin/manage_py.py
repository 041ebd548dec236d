"""Load Django's settings as `python manage.py test` would, so that pytest-django finds them.

Many a `manage.py` reads a `.env` file or chooses other settings for tests, and many settings look for "test" in
`sys.argv`. Reading the script's text would miss that. So it runs with that argument, up to Django's command line.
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
        with suppress(_CommandReached):
            runpy.run_path(path, run_name="__main__")
        module = chosen_module or os.environ.get(SETTINGS_VARIABLE)
        if not module:
            raise pytest.UsageError(f"{script} does not set {SETTINGS_VARIABLE}; add --ds=MODULE after `--`")
        os.environ[SETTINGS_VARIABLE] = module
        runner = import_module("django.conf").settings.TEST_RUNNER
    notes = [f"Django's settings are {module}, loaded as by `{script} test`"]
    if runner != DEFAULT_RUNNER:
        notes.append(f"pytest does not use the TEST_RUNNER {runner}; move what the tests need of it to a conftest.py")
    return notes


def _stop(command_line: Any) -> None:
    """The script may have added `--settings` to Django's arguments."""
    parser = ArgumentParser(add_help=False)
    parser.add_argument("--settings")
    if module := parser.parse_known_args(command_line.argv[2:])[0].settings:
        os.environ[SETTINGS_VARIABLE] = module
    raise _CommandReached
