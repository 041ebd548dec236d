"""The overdue and the discarded deliveries between shards, as `status`, the metrics and the dashboard show them.

A *backlog* is the work of one shard that waits for one other shard, its *target*.
"""

from collections.abc import Sequence
from enum import StrEnum

from tenfold.cluster.formats.counts import format_count
from tenfold.proto.gen.node_pb2 import Backlog, DiscardedMessages, StatusReply

DISCARDS_SHOWN_S = 3600
"""Text mentions discarded messages for this long after the last one. JSON and the metrics keep their counts."""


class BacklogKind(StrEnum):
    DELIVERIES = "deliveries"  # dead letters, events, copies of SNS messages and entries of global indexes
    TRANSACTIONS = "transactions"  # prepared transactions, whose outcome the target has


class BacklogCause(StrEnum):
    NO_MAJORITY = "no_majority"  # The reporting node does not hear from a majority of the target's replicas.
    ERROR = "error"
    PENDING = "pending"  # No attempt has ended yet.


def list_backlogs(statuses: Sequence[StatusReply]) -> list[Backlog]:
    """Return the backlogs that these nodes report, the oldest first. A deposed leader's report may be a duplicate."""
    reported = (backlog for status in statuses for backlog in status.backlogs)
    distinct = {(backlog.kind, backlog.shard, backlog.target_shard): backlog for backlog in reported}
    return sorted(distinct.values(), key=lambda backlog: -backlog.age_s)


def list_discarded(statuses: Sequence[StatusReply]) -> list[DiscardedMessages]:
    """Return the counts of discarded messages that these nodes report, the latest first."""
    distinct = {(count.shard, count.destination): count for status in statuses for count in status.discarded}
    return sorted(distinct.values(), key=lambda count: count.age_s)


def describe_deliveries(statuses: Sequence[StatusReply]) -> list[str]:
    """Return a sentence for each backlog, and for each destination whose messages were recently discarded."""
    recent = (count for count in list_discarded(statuses) if count.age_s < DISCARDS_SHOWN_S)
    return [*map(_describe_backlog, list_backlogs(statuses)), *map(_describe_discarded, recent)]


def _describe_backlog(backlog: Backlog) -> str:
    if backlog.kind == BacklogKind.TRANSACTIONS:
        count = format_count(backlog.length, "transaction")
        work = f"{count} in shard {backlog.shard} waiting for an outcome from shard {backlog.target_shard}, the oldest"
    else:
        count = format_count(backlog.length, "delivery", "deliveries")
        route = f"from shard {backlog.shard} to shard {backlog.target_shard}"
        work = f"{count} waiting {route}, the oldest (to {backlog.destination})"
    return f"{work} for {backlog.age_s:,.0f} s: {backlog.detail}"


def _describe_discarded(discarded: DiscardedMessages) -> str:
    count = format_count(discarded.count, "message")
    cause = "it did not exist or refused them"
    return f"{count} for {discarded.destination} discarded, the last {discarded.age_s:,.0f} s ago: {cause}"
