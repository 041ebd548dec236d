"""An outage with its cause, as `--json` prints it, and in words. `selftest/checkers/outage_causes.py` finds them."""

from collections.abc import Iterable, Sequence
from enum import StrEnum

import msgspec

from tenfold.chaos.base.report.markup import format_duration
from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.types import META_SHARD

NAMED_MAX = 8
"""A description names at most this many shards or faults."""


class OutageCause(StrEnum):
    NO_MAJORITY = "no-majority"
    """So many replicas had failed or were cut off that no node could lead."""
    ELECTION = "election"
    """A majority was left, but it had no working leader."""
    CLIENTS_CUT_OFF = "clients-cut-off"
    """The clients could not reach the leader."""
    SLOW_DISK = "slow-disk"
    SLOW_LINK = "slow-link"
    """A fault delayed the syncs, or the messages, of the leader or of every majority."""
    OVERLOAD = "overload"
    """The host kept the nodes or the clients from running."""
    UNEXPLAINED = "unexplained"
    """The history shows none of these, or they cover only a part of the outage."""


class Outage(msgspec.Struct, frozen=True):
    """A time in which a shard had requests and answered none."""

    start_s: float
    """On the clock of the report, which starts with the timeline if the run has one."""
    duration_s: float
    shards: list[int]
    """The one shard, of which 0 is the metadata shard. It is empty for a service that is not stored in shards."""
    nodes: list[str]
    """The nodes whose state is the cause."""
    cause: OutageCause
    description: str
    """All this as a clause, such as `shard 2 had no majority for 10.4 s, because n1 and n2 were down`."""
    group: str = ""
    """In a run in groups, the folder of the group."""
    reason: str = ""
    """The end of that clause, such as `, because n1 and n2 were down`."""
    zone: str = ""
    """Set if only the clients of this zone waited, because they were cut off with it."""


def headline_outages(outages: Iterable[Outage]) -> list[Outage]:
    """Return the outages of the clients that no fault has hit themselves. The longest of them is a run's headline."""
    return [outage for outage in outages if outage.cause is not OutageCause.CLIENTS_CUT_OFF and not outage.zone]


def merge_outages(outages: Iterable[Outage]) -> list[Outage]:
    """Combine for display the outages of different shards that overlap for the same reason, and return them in order.

    A combined outage has the times of its longest part, in which the other shards may have answered.
    """
    groups: dict[tuple[str, ...], list[list[Outage]]] = {}
    for outage in sorted(outages, key=lambda outage: -outage.duration_s):
        alike = groups.setdefault((outage.cause, outage.reason, outage.zone, outage.group), [])
        group = next((group for group in alike if _belongs_with(outage, group)), None)
        if group is None:
            alike.append([outage])
        else:
            group.append(outage)
    return sorted((_combine(group) for alike in groups.values() for group in alike), key=lambda merged: merged.start_s)


def _belongs_with(outage: Outage, group: Sequence[Outage]) -> bool:
    longest = group[0]
    overlaps = -outage.duration_s < outage.start_s - longest.start_s < longest.duration_s
    return (
        overlaps and bool(outage.shards and longest.shards) and all(member.shards != outage.shards for member in group)
    )


def _combine(group: Sequence[Outage]) -> Outage:
    longest = group[0]
    if len(group) == 1:
        return longest
    shards = sorted({shard for outage in group for shard in outage.shards})
    length = format_duration(longest.duration_s)
    if length != format_duration(group[-1].duration_s):
        length = f"up to {length}"
    description = describe_effect(longest.cause, name_shards(shards), length, longest.zone) + longest.reason
    return msgspec.structs.replace(longest, shards=shards, description=description)


def describe_effect(cause: OutageCause, subject: str, length: str, zone: str = "") -> str:
    """Return a clause such as `shard 2 had no majority for 10.4 s`."""
    zone_prefix = f"in zone {zone}, " if zone else ""
    if cause is OutageCause.CLIENTS_CUT_OFF:
        return f"{zone_prefix}clients could not reach {subject} for {length}"
    lacks = {OutageCause.NO_MAJORITY: "had no majority", OutageCause.ELECTION: "had no leader"}
    return f"{zone_prefix}{subject} {lacks.get(cause, 'answered nothing')} for {length}"


def name_some(names: Sequence[str]) -> str:
    if len(names) > NAMED_MAX:
        names = [*names[: NAMED_MAX - 1], f"{len(names) - NAMED_MAX + 1} more"]
    return join_names(names)


def name_shards(shards: Sequence[int]) -> str:
    names = ["0 (metadata)" if shard == META_SHARD else str(shard) for shard in shards]
    if len(shards) > NAMED_MAX and shards[-1] - shards[0] == len(shards) - 1:
        return f"shards {names[0]} to {names[-1]}"
    return f"{'shard' if len(names) == 1 else 'shards'} {name_some(names)}"
