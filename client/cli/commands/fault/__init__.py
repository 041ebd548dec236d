"""`tenfold fault`: inject faults into a running cluster.

An *infrastructure fault* affects a node's network, disk or clock. An *endpoint fault* affects single requests of one
third-party protocol, such as S3 or Kafka. A `Rule` describes a fault of either kind. A *hit* is one request, message or
write that a fault affected.

The commands' parameters have the same names as those of the methods of `cluster.faults`. An error from such a method
starts with a parameter's name, which `@command` then replaces with the option that the user typed.
"""

import inspect
import time
from annotationlib import Format
from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer

from tenfold.client.cli.client_methods import set_signature
from tenfold.client.cli.cluster.targets import NODES_HELP, journal, resolve_roles
from tenfold.client.cli.command import Group, command
from tenfold.client.cli.output import Output
from tenfold.client.cli.overview import CHOOSING_FAULTS
from tenfold.cluster.faults.commands import BY_HAND, describe_other_commands
from tenfold.cluster.faults.durations import format_seconds
from tenfold.cluster.faults.kinds import Direction, Kind
from tenfold.cluster.faults.parameters import Parameter, ValueType

if TYPE_CHECKING:
    from tenfold.cluster.handle import ClusterHandle

FAULT_COLUMNS = ("id", "kind", "target", "settings", "hits", "expires in")
HIT_COLUMNS = ("time", "fault", "kind", "node", "protocol", "operation", "resource", "request")

Nodes = Annotated[list[str], typer.Argument(metavar="NODE...", help=NODES_HELP)]
ProtocolName = Annotated[
    str,
    typer.Argument(
        metavar="PROTOCOL", help="The protocol, such as sqs, s3, dynamodb, kafka, redis, postgres or elasticsearch."
    ),
]
OPTION_TYPES: Mapping[ValueType, tuple[object, str | None]] = {
    ValueType.DURATION: (str, "DURATION"),
    ValueType.BYTE_RATE: (str, "SIZE"),
    ValueType.NODES: (str, "NODES"),
    ValueType.DIRECTION: (Direction, None),
    ValueType.NAME: (str, "NAME"),
    ValueType.NUMBER: (float, "NUMBER"),
    ValueType.INTEGER: (int | None, None),
    ValueType.FLAG: (bool, None),
}
"""The type that Typer parses for each type of parameter, and the value's name in the help."""


class FaultGroup(Group):
    """The `fault` group, which names the right command for a fault that it cannot inject."""

    def advise(self, word: str) -> str:
        return describe_other_commands(word, BY_HAND)


app = typer.Typer(cls=FaultGroup, epilog=CHOOSING_FAULTS)


def _to_option(parameter: Parameter) -> inspect.Parameter:
    """Return a fault's parameter with the annotation from which Typer makes an option."""
    option_type, metavar = OPTION_TYPES[parameter.type]
    parser = float if option_type is float else None  # Otherwise `@command` would treat a float as a duration.
    option = typer.Option(parameter.option, metavar=metavar, parser=parser, help=parameter.help)
    return parameter.to_keyword().replace(annotation=Annotated[option_type, option])


def _add_command(kind: Kind) -> None:
    """Add the command that injects one kind of fault. With --json, it prints the fault as `fault list` does."""
    target, target_type = ("protocol", ProtocolName) if kind.spec.at_endpoint else ("nodes", Nodes)

    async def inject(cluster: ClusterHandle, output: Output, **arguments: Any) -> None:
        from tenfold.cluster.faults.handles import ActiveFault  # Imported late to keep start-up fast.
        from tenfold.cluster.faults.rule import Rule

        if not kind.spec.at_endpoint:
            arguments[target] = await resolve_roles(cluster, arguments[target])
        start_s = time.time()
        rule = (await cluster.faults.add(Rule.from_arguments(kind, arguments.pop(target), arguments))).rule
        journal(cluster, start_s, kind.value, rule.nodes or [rule.protocol], rule.id, rule.duration_s)
        text = f"added fault {rule.id}: {rule}; it ends in {format_seconds(rule.duration_s)}, or with `tenfold heal`"
        output.report(ActiveFault(rule, hits=0, expires_in_s=rule.duration_s).to_document(), text)

    *injected, _ = inspect.signature(inject, annotation_format=Format.FORWARDREF).parameters.values()
    argument = inspect.Parameter(target, inspect.Parameter.KEYWORD_ONLY, annotation=target_type)
    set_signature(inject, [*injected, argument, *map(_to_option, kind.spec.all_parameters)])
    inject.__doc__ = kind.spec.summary
    panel = (
        "Faults of single requests"
        if kind.spec.at_endpoint
        else "Faults of nodes (see also `tenfold kill` and `pause`)"
    )
    command(app, kind.value, rich_help_panel=panel)(inject)


for _kind in Kind:
    _add_command(_kind)


@command(app, "list")
async def list_faults(cluster: ClusterHandle, output: Output) -> None:
    """List the active faults.

    A hit is a request that got an endpoint fault, or a message or write that an infrastructure fault affected.
    """
    faults = await cluster.faults.list()
    document = {"faults": [fault.to_document() for fault in faults]}
    if not faults:
        output.report(document, "no faults are active")
        return
    rows = [
        [fault.id, fault.kind, fault.target, fault.rule.settings, fault.hits, f"{fault.expires_in_s:.0f} s"]
        for fault in faults
    ]
    output.table(document, FAULT_COLUMNS, rows)


@command(app)
async def hits(
    cluster: ClusterHandle,
    output: Output,
    id: Annotated[
        str | None, typer.Argument(metavar="ID", help="Show only the hits of this fault. Default: all.")
    ] = None,
    count: Annotated[int, typer.Option("-n", min=1, help="Show this many of the latest hits.")] = 100,
) -> None:
    """Show the requests that got an endpoint fault, including faults that have ended."""
    latest = (await cluster.faults.hits(id))[-count:]
    document = {"hits": msgspec.to_builtins(latest)}
    if not latest:
        output.report(document, "no request has been hit")
        return
    rows = []
    for hit in latest:
        time_of_day = datetime.fromtimestamp(hit.time).time().isoformat("milliseconds")
        rows.append([time_of_day, hit.rule, hit.kind, hit.node, hit.protocol, hit.operation, hit.resource, hit.request])
    output.table(document, HIT_COLUMNS, rows)


@command(app)
async def remove(
    cluster: ClusterHandle,
    output: Output,
    id: Annotated[str, typer.Argument(metavar="ID", help="The fault's id, as shown by `tenfold fault list`.")],
) -> None:
    """End one fault."""
    await cluster.faults.remove(id)
    journal(cluster, time.time(), "remove", rule_id=id)
    output.report({"removed": [id]}, f"removed fault {id}")
