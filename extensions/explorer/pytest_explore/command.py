"""`tenfold pytest`: run a project's own pytest with Tenfold's plugin, which is not installed there.

This module only declares the command line. `project` does the work, and is imported only when the command runs, so
that other commands start fast. Each option becomes the plugin's option of the same name, such as `--tenfold-budget`.
"""

from pathlib import Path
from typing import Annotated

import typer

from tenfold.client.cli.command import command
from tenfold.extensions.explorer.explore.command.command_line import Redelivered
from tenfold.extensions.explorer.isolation.options import AllowHostServers, Isolate, Option, Ports, parse_isolation

app = typer.Typer()


@command(app, "pytest")
def explore_suite(
    arguments: Annotated[
        list[str] | None,
        typer.Argument(metavar="[-- PYTEST ARGUMENTS]", help="Pass these to pytest, also the --tenfold-* options."),
    ] = None,
    python: Annotated[
        Path | None,
        typer.Option(
            metavar="PATH",
            help="Run the pytest of this interpreter. Default: that of the active virtual environment, or of ./.venv.",
        ),
    ] = None,
    setup: Annotated[
        str | None,
        typer.Option(metavar="CMD", help="Run this shell command once before the tests, as for migrations."),
    ] = None,
    budget: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Try plans for this long after the first run. Default: 10m.")
    ] = None,
    require_complete: Annotated[
        bool,
        typer.Option("--require-complete", help="Exit with 2 instead of 0 if the budget ends before the search does."),
    ] = False,
    aws_fallback: Annotated[
        str | None,
        typer.Option(metavar="URL", help="Forward the AWS services that Tenfold lacks to this local emulator."),
    ] = None,
    isolate: Isolate = False,
    port: Ports = None,
    allow_host_servers: AllowHostServers = False,
    redelivered: Redelivered = None,
    postgres: Annotated[
        bool,
        typer.Option(
            "--postgres", help="Replace the SQLite databases of Django and SQLAlchemy by the cluster's Postgres."
        ),
    ] = False,
) -> int:
    """Find retry bugs with the pytest suite that you already have.

    This runs your project's own pytest against a fresh cluster, and installs nothing. It then runs tests again with
    lost replies, errors and races at their requests.

    The exit code is pytest's: 0 if nothing was found, 1 if a test fails or has a finding, and 2 if no plan was judged
    or the budget ended before each fault was tried once.
    """
    from tenfold.extensions.explorer.pytest_explore.project import run_pytest

    values = {"setup": setup, "budget": budget, "aws-fallback": aws_fallback}
    options = [Option(name, value) for name, value in values.items() if value is not None]
    options += parse_isolation(isolate, port, allow_host_servers).as_options()
    options += [Option("redelivered", route) for route in redelivered or ()]
    if postgres:
        options.append(Option("postgres"))
    if require_complete:
        options.append(Option("require-complete"))
    return run_pytest(python, options, arguments or [])
