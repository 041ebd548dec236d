"""`tenfold example`, which copies an example out of the installed package."""

import ast
import shlex
import shutil
import sys
from pathlib import Path
from typing import Annotated

import typer

from tenfold.client.cli.command import command
from tenfold.client.cli.output import Exit, Output, fail, render_table
from tenfold.cluster.errors import invalid
from tenfold.cluster.installation import install_command

EXPERIMENT = "experiment.yaml"
NOT_COPIED = ("__init__.py", "__pycache__", "build", ".*")
"""Files of the package, and what running an example in a checkout leaves behind."""

app = typer.Typer()


def find_examples() -> dict[str, Path]:
    """Return the folder of each example that has an experiment, by name."""
    return {path.parent.name: path.parent for path in sorted(Path(__file__).parent.glob(f"*/{EXPERIMENT}"))}


def _read_summary(folder: Path) -> str:
    docstring = ast.get_docstring(ast.parse((folder / "__init__.py").read_text(encoding="utf-8"))) or ""
    return docstring.partition("\n")[0]


def _preparation_steps() -> list[str]:
    """Return the shell commands after which an example's `python` finds its clients.

    That must be Tenfold's own interpreter, which uv and pipx do not put on the PATH.
    """
    steps = [install_command("tenfold[examples]")]
    programs = Path(sys.executable).parent
    python = shutil.which("python")
    if python is None or Path(python).parent != programs:
        steps.append(f'export PATH={shlex.quote(str(programs))}:"$PATH"')
    return steps


@command(app)
def example(
    output: Output,
    name: Annotated[
        str | None, typer.Argument(metavar="NAME", help="The example to copy. Default: list the examples.")
    ] = None,
    out: Annotated[Path | None, typer.Option(help="Copy it to this new directory. Default: ./NAME.")] = None,
) -> None:
    """Copy an example system to a new directory, or list the examples.

    Each example has a program, a README, and an experiment for `tenfold chaos test` that finds the bug in its naive
    version.
    """
    examples = find_examples()
    if name is None and out is None:
        summaries = {name: _read_summary(folder) for name, folder in examples.items()}
        document = {"examples": [{"name": name, "summary": summary} for name, summary in summaries.items()]}
        output.result(document, render_table(["example", "shows"], [list(row) for row in summaries.items()]))
        return
    if name not in examples:
        raise invalid("NAME", f"must be one of {', '.join(examples)}")
    destination = out or Path(name)
    try:
        # `copyfile` leaves the copies writable even if the installed files are not.
        ignore = shutil.ignore_patterns(*NOT_COPIED)
        shutil.copytree(examples[name], destination, ignore=ignore, copy_function=shutil.copyfile)
    except FileExistsError:
        fail(Exit.USAGE, f"{destination} already exists; choose a new directory with --out")
    except OSError as error:
        fail(Exit.FAILED, f"cannot copy the example to {destination}: {error.strerror or error}")
    lines = [
        f"Copied the example to {destination}. Read its README.md, or see its naive version fail:",
        *(f"  {step}" for step in _preparation_steps()),
        f"  cd {shlex.quote(str(destination))}",
        f"  tenfold chaos test {EXPERIMENT} -- --naive",
    ]
    output.result({"name": name, "directory": str(destination.absolute())}, "\n".join(lines))
