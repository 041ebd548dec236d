"""The command `tenfold chaos run`."""

import copy
import inspect
import shlex
from typing import Annotated, Any

import typer

from tenfold.chaos.run_command.arguments import RunOptions, resolve
from tenfold.chaos.run_command.presets import PRESETS
from tenfold.chaos.run_command.run import run
from tenfold.chaos.run_command.variants import INTEGER_OPTIONS, split_variants, typed_words
from tenfold.client.cli.command import was_passed
from tenfold.client.cli.output import Output
from tenfold.cluster.faults.commands import RUN

PRESETS_HELP = "\n".join(["Presets:", *(f"{name}: {preset.summary}" for name, preset in PRESETS.items())])
HEADINGS = {"nodes": "Cluster", "repeat": "Further options"}
"""The headings of the help, by their first option."""


async def run_command(output: Output, context: typer.Context, **options: Any) -> int:
    """Check Tenfold's guarantees, or your own workload file, under faults.

    Without NAME, --workload, --faults or --lock-ttl, the preset `services` runs. Otherwise the default is keys under
    kills for 60s. Several values, as in --replicas 3,5, are compared. The exit code is 0 for ok, 1 for a violation,
    2 for unknown, 3 if the cluster did not recover, and 4 for a crash.
    """
    varied, choices = split_variants({name: value for name, value in options.items() if was_passed(context, name)})
    variants = [(choice, resolve(choice.options)) for choice in choices]
    _, arguments = variants[0]
    if varied is None and arguments.repeat is None:
        return await run(arguments, output)
    from tenfold.chaos.run_command.compare import compare
    from tenfold.chaos.run_command.comparison import Comparison

    words = [*RUN.split(), *typed_words(context, {"seed", "repeat", "out", "junit", "json"}), "--repeat", "1"]
    return await compare(Comparison(varied, variants, lambda seed: f"{shlex.join(words)} --seed {seed}"), output)


def _create_signature() -> inspect.Signature:
    """Declare the fields of `RunOptions`. The help shows no defaults for them, since those depend on the preset."""
    output, context, _ = inspect.signature(run_command).parameters.values()
    parameters, heading = [output, context], None
    for parameter in inspect.signature(RunOptions).parameters.values():
        option = copy.copy(parameter.annotation.__metadata__[0])  # Other commands share the original.
        option.rich_help_panel = heading = HEADINGS.get(parameter.name, heading)
        option.show_default = False
        value_type = parameter.annotation.__origin__
        if parameter.name in INTEGER_OPTIONS:  # It may have several values.
            value_type, option.metavar = str, "N"
        parameters.append(parameter.replace(annotation=Annotated[value_type, option]))
    return inspect.Signature(parameters)


run_command.__signature__ = _create_signature()  # type: ignore[attr-defined]  # Typer reads the options from it.
