"""The command `tenfold sim` as a fixture."""

import json
from typing import NamedTuple

import pytest

from tenfold.chaos.sim_cli import app
from tenfold.client.cli.output import run_app


class CommandResult(NamedTuple):
    code: int
    out: str
    err: str

    def json(self):
        return json.loads(self.out)


@pytest.fixture
def sim(capsys, monkeypatch):
    """Runs the command in this process, and without --jobs its seeds too."""
    monkeypatch.setattr("os.process_cpu_count", lambda: 1)

    def run(*arguments):
        code = run_app(app, arguments, name="tenfold sim")
        return CommandResult(code, *capsys.readouterr())

    return run
