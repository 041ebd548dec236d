"""The outages of a run, as a few lines and as a table."""

from collections.abc import Sequence

from tenfold.chaos.base.outage import Outage, OutageCause, headline_outages, merge_outages
from tenfold.chaos.base.report.clock import format_shown
from tenfold.chaos.base.report.markup import Block, format_count, format_duration, omission, one_line, section, table
from tenfold.chaos.selftest.checkers.outages import LONG_OUTAGE_MS
from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.grouping import group_by_key

OUTAGES_MAX = 4
ROWS_MAX = 500
OUTAGE_COLUMNS = ("time", "duration", "cause", "what happened")
NOUNS = {
    OutageCause.NO_MAJORITY: "without a majority",
    OutageCause.ELECTION: "for an election",
    OutageCause.CLIENTS_CUT_OFF: "with clients cut off",
    OutageCause.SLOW_DISK: "for a slow disk",
    OutageCause.SLOW_LINK: "for a slow link",
    OutageCause.OVERLOAD: "for overload",
    OutageCause.UNEXPLAINED: "unexplained",
}


def outage_lines(outages: Sequence[Outage], lines_max: int = OUTAGES_MAX) -> list[str]:
    """Return a line for each outage, in order. If there are too many, the last line sums up the rest."""
    outages = merge_outages(outages)
    if len(outages) <= lines_max:
        return [describe_outage(outage) for outage in outages]
    longest = max(headline_outages(outages), key=lambda outage: outage.duration_s, default=None)
    # A busy host causes many outages, which must not hide the effects of the faults. Nor must a zone's own clients.
    minor = (OutageCause.OVERLOAD, OutageCause.UNEXPLAINED)
    ranked = sorted(outages, key=lambda one: (one is not longest, one.cause in minor, bool(one.zone), -one.duration_s))
    shown, others = ranked[: lines_max - 1], ranked[lines_max - 1 :]
    by_cause = group_by_key((outage.cause, outage) for outage in others)
    counts = join_names([f"{len(group)} {NOUNS[cause]}" for cause, group in by_cause.items()])
    count = format_count(len(others), "more outage" if shown else "outage")
    rest = f"{count} of up to {format_duration(max(outage.duration_s for outage in others))}: {counts}"
    return [*(describe_outage(outage) for outage in outages if outage in shown), rest]


def describe_outage(outage: Outage) -> str:
    """Return a clause such as `at 2.0 s, shard 3 had no leader for 473 ms, because n1 was down; n5 was elected`."""
    group = f" (group {outage.group})" if outage.group else ""
    return one_line(f"at {format_shown(outage.start_s)}, {outage.description}{group}")


def outages_section(outages: Sequence[Outage]) -> Block | None:
    outages = merge_outages(outages)
    rows = [
        [format_shown(outage.start_s, 2), format_duration(outage.duration_s), outage.cause.value, outage.description]
        for outage in outages[:ROWS_MAX]
    ]
    introduction = (
        f"An outage is a time in which a shard had requests and answered none. One below {LONG_OUTAGE_MS} ms is listed "
        "only if a fault had left the shard without a leader."
    )
    omitted = omission(ROWS_MAX, len(outages), "outages")
    return section("Outages", introduction, table(OUTAGE_COLUMNS, rows), omitted) if rows else None
