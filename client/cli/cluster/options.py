"""The options for zones, leaders and the election timeout, which all commands that create a cluster share."""

from __future__ import annotations

from typing import Annotated

import typer

Zones = Annotated[
    str | None,
    typer.Option(help="Assign these comma-separated zones to the nodes in turn. Replicas are spread across zones."),
]
ZoneRtt = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION|PAIRS",
        help="Add this round trip between all zones, such as 20ms, or these, such as us:eu=10ms,us:ap=70ms. "
        "Default: no delay.",
    ),
]
Leaders = Annotated[
    str | None,
    typer.Option(metavar="ZONE", help="Keep the leaders in this zone while it is up. Default: spread them evenly."),
]
ElectionTimeout = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Replace a leader after one to two times this much silence: 200ms to 5s. Default: 1s.",
    ),
]


def parse_zones(option: str | None) -> list[str]:
    """Split a comma-separated list of zones."""
    return [zone.strip() for zone in option.split(",")] if option is not None else []
