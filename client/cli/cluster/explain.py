"""`tenfold explain`, which shows the way of one write or read through the replicas of its shard."""

from __future__ import annotations

import textwrap
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer

from tenfold.client.cli.command import DEFAULT_DIRECTORY, Dir, command
from tenfold.client.cli.commands.kv import Consistency, Key
from tenfold.client.cli.lookup import open_cluster
from tenfold.client.cli.output import Exit, Output
from tenfold.client.cli.typer_classes import Group
from tenfold.client.cli.values import bytes_field, parse_text_or_stdin
from tenfold.cluster.errors import Code

if TYPE_CHECKING:
    from tenfold.cluster.explain.explainer import Explanation

SUMMARY_COLUMNS = 100
VALUE_BYTES_SHOWN = 200
UNKNOWN_OUTCOMES = (Code.UNKNOWN_OUTCOME.name, Code.DEADLINE_EXCEEDED.name)

app = typer.Typer()
group = typer.Typer()
app.add_typer(group, name="explain", cls=Group, help="Show each step of one write or read, with measured times.")


@command(group)
async def put(
    output: Output,
    key: Key,
    value: Annotated[
        bytes,
        typer.Argument(metavar="VALUE", parser=parse_text_or_stdin, help="The value. Use `-` to read standard input."),
    ],
    directory: Dir = DEFAULT_DIRECTORY,
) -> int:
    """Write a key, and show each append, fsync and acknowledgement, the commit and the reply.

    It needs admin rights.
    """
    from tenfold.cluster.explain.explainer import explain_put

    async with open_cluster(directory) as cluster:  # The injected handle would report an unknown outcome as a failure.
        return _report(output, await explain_put(cluster, key, value))


@command(group)
async def get(
    output: Output,
    key: Key,
    consistency: Consistency = "linearizable",
    node: Annotated[
        str,
        typer.Option(help="Ask this replica. Default: the leader, or a follower for a stale read.", show_default=False),
    ] = "",
    directory: Dir = DEFAULT_DIRECTORY,
) -> int:
    """Read a key, and show what the answer rests on.

    It needs admin rights.
    """
    from tenfold.cluster.explain.explainer import explain_get

    async with open_cluster(directory) as cluster:
        return _report(output, await explain_get(cluster, key, consistency, node))


def _report(output: Output, explanation: Explanation) -> int:
    """Print the explanation, and return the exit code of the request."""
    document = msgspec.to_builtins(explanation)
    if explanation.value is not None:
        del document["value"]
        document |= bytes_field("value", explanation.value)
    output.result(document, _format(explanation))
    if explanation.error in UNKNOWN_OUTCOMES:
        return Exit.UNKNOWN
    return Exit.FAILED if explanation.error else Exit.OK


def _format(explanation: Explanation) -> str:
    replicas = (f"{node} (leader)" if node == explanation.leader else node for node in explanation.replicas)
    lines = [
        f"The key's hash is {explanation.hash}, which belongs to shard {explanation.shard}.",
        f"Its replicas are on {', '.join(replicas)}.",
        "",
        f"{'AT MS':>9} {'TOOK MS':>9}  STEP",
    ]
    for step in explanation.steps:
        at = "" if step.is_estimate else f"{step.at_ms:.2f}"
        took = "" if step.duration_ms is None else f"{step.duration_ms:.2f}"
        indent = "" if step.node == explanation.node else "    "
        lines.append(f"{at:>9} {took:>9}  {indent}{step.node} {step.text}")
    lines += ["", textwrap.fill(explanation.summary, SUMMARY_COLUMNS)]
    if (value := explanation.value) is not None:
        ellipsis = "..." if len(value) > VALUE_BYTES_SHOWN else ""
        lines.append(f"The value is {value[:VALUE_BYTES_SHOWN].decode(errors='replace')!r}{ellipsis}.")
    return "\n".join(lines)
