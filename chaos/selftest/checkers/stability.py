"""Checks `cluster-stable`: a follower that fails or returns deposes no healthy leader.

A leader is deposed when it learns of a higher term. That is blamed on the campaigns for the term after its own, since
all later ones only followed from those. The nodes report their campaigns, which become events of `CLUSTER`:

campaign  at `occurred_ns`, `node` raised the term of `shard` to `term`; `value` is the `Cause`; it is `ok` if it won,
          which it did at `until_ns`
led       from `occurred_ns`, `node` led `shard` in `term`; it is `fail` if it was next seen in a higher term

A won pre-vote is excused, because a majority had then stopped hearing from the leader. So is a transfer of leadership,
unless it failed because its target had long been unable to reach a majority, and no later fault interrupted it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from enum import StrEnum

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.leaders import Interval
from tenfold.chaos.selftest.checkers.node_health import NodeHealth, is_majority
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, History
from tenfold.proto.gen.explain_pb2 import Campaign

CAMPAIGN = "campaign"
LED = "led"
NOTICE_TIMEOUTS = 3
"""The election timeouts that a leader has to notice that a follower has lost its links."""
HEALTHY_TIMEOUTS = 1
"""A deposed leader counts as healthy if it had a healthy majority for this many election timeouts before."""

STABLE = Guarantee(
    "cluster-stable",
    "A follower that fails or returns deposes no healthy leader. Excused are a term that was raised after a won "
    "pre-vote, and a planned transfer that succeeds or that a later fault interrupts.",
    "A node returns from a fault to a shard that has a healthy leader.",
    advice="use at least three replicas, and add --faults flapping, or raise --duration",
    bug="no-pre-vote",
    faults="flapping",
)


class Cause(StrEnum):
    """What entitled a replica to raise the term."""

    PRE_VOTE = "pre-vote"
    TRANSFER = "transfer"
    NOTHING = "nothing"


def cause_of(campaign: Campaign) -> Cause:
    """Return the cause of a campaign that has started.

    The voters of a joint configuration are listed together, and half of them can be a majority of both of its sets.
    """
    if campaign.is_transfer:
        return Cause.TRANSFER
    supporters = 1 + sum(campaign.pre_votes.values())
    return Cause.PRE_VOTE if 2 * supporters >= len(campaign.voters) else Cause.NOTHING


def describe_deposition(shard: int, term: int, leader: str, candidate: str, cause: Cause) -> str:
    """Return the sentence for a healthy leader of `term` whom a campaign has deposed without an excuse."""
    reason = "without having won a pre-vote"
    if cause is Cause.TRANSFER:
        reason = "in a transfer of leadership that failed, because it could not reach a majority"
    deposed = f"{leader}, the healthy leader of shard {shard} in term {term}, was deposed"
    return f"{deposed}: {candidate} raised the term {reason}"


def describe_returns(count: int) -> str:
    return f"a follower returned to a healthy leader {format_count(count, 'time')}, counted by shard, and deposed none"


def check_stability(history: History, health: NodeHealth) -> tuple[Assessment, list[Witness]]:
    """Return the guarantee's row, and its violations."""
    campaigns: dict[tuple[int | None, int], list[Event]] = defaultdict(list)
    for event in history.cluster_events:
        if event.f == CAMPAIGN:
            campaigns[event.shard, event.term].append(event)
    violations = []
    doubts = []
    returns: list[bool] = []
    for leadership in (event for event in history.cluster_events if event.f == LED):
        returns += _find_returns(health, leadership)
        last_moments = Interval(leadership.time - HEALTHY_TIMEOUTS * health.unit_ns, leadership.time)
        majorities = _majorities_with_leader(health, leadership, last_moments)
        successors = campaigns[leadership.shard, leadership.term + 1]
        # Without a known campaign there is nobody to blame. A kill erases a node's records.
        is_excused = not successors or any(_is_excused(health, campaign, leadership) for campaign in successors)
        if leadership.type != "fail" or not majorities or is_excused:
            continue
        if any(health.were_mostly_running(majority, last_moments) for majority in majorities):
            violations.append(_witness(leadership, successors[0]))
        else:
            doubts.append(f"{leadership.node} was deposed, but the host starved the nodes; run it on a quieter host")
    occasions = sum(returns)
    if returns and not occasions:
        doubts.append("a follower returned only while the host starved the nodes; run it on a quieter host")
    if doubts and not violations:
        return STABLE._replace(advice=doubts[0]).assess(0, ""), []
    return STABLE.assess(occasions, describe_returns(occasions), violations), violations


def _majorities_with_leader(health: NodeHealth, leadership: Event, interval: Interval) -> list[tuple[str, ...]]:
    return [group for group in health.healthy_majorities(leadership.voters or (), interval) if leadership.node in group]


def _find_returns(health: NodeHealth, leadership: Event) -> Iterator[bool]:
    """For each follower whose fault ended under a healthy leader, yield whether the leader's majority was running."""
    followers = {voter for voters in leadership.voters or () for voter in voters} - {leadership.node}
    for period in health.periods:
        has_returned = period.step.effects & (Effect.TAKES_DOWN | Effect.STOPS_CLEANLY) and period.target in followers
        if has_returned and (leadership.occurred_ns or 0) < period.end_ns < leadership.time:
            moment = Interval(period.end_ns - HEALTHY_TIMEOUTS * health.unit_ns, period.end_ns)
            if majorities := _majorities_with_leader(health, leadership, moment):
                yield any(health.were_mostly_running(majority, moment) for majority in majorities)


def _is_excused(health: NodeHealth, campaign: Event, leadership: Event) -> bool:
    if campaign.value != Cause.TRANSFER:
        return campaign.value == Cause.PRE_VOTE
    return campaign.type == "ok" or not _was_doomed(health, campaign, leadership.voters or ())


def _was_doomed(health: NodeHealth, transfer: Event, voter_sets: Sequence[Collection[str]]) -> bool:
    """Return whether the target had lacked links to a majority for long enough, and no later fault had begun."""
    began_ns = transfer.occurred_ns or 0
    known_since_ns = began_ns - NOTICE_TIMEOUTS * health.unit_ns
    periods = health.periods_during(Interval(known_since_ns, began_ns + health.unit_ns))
    # Any fault other than a steady cut, such as a pause or flapping, may have caught the transfer on its way.
    if any(period.start_ns > known_since_ns or not period.cut_links for period in periods):
        return False
    cut = [link for period in periods if period.end_ns > began_ns + health.unit_ns for link in period.cut_links]
    unreachable = {node for link in cut if transfer.node in link for node in link} - {transfer.node}
    return not is_majority({voter for voters in voter_sets for voter in voters} - unreachable, voter_sets)


def _witness(leadership: Event, campaign: Event) -> Witness:
    text = describe_deposition(
        leadership.shard or 0, leadership.term, leadership.node or "", campaign.node or "", Cause(campaign.value or "")
    )
    return Witness(
        f"{text} (seen at {format_instant(leadership.time, 2)})", guarantee=STABLE.name, seen_ns=leadership.time
    )
