"""Turns the faults of a comparison into a timeline, so that its variants get the same ones at the same times.

A random schedule and the rounds of `zone` wait for leaders and recoveries, which depend on the very setting that is
compared. Here only the seed decides, and the slowest variant sets the length of each fault.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import ceil

import msgspec

from tenfold.chaos.nemesis.aiming import random_for, shuffled_cycle
from tenfold.chaos.nemesis.catalog import NODE_FAULTS, runs_in_rounds
from tenfold.chaos.nemesis.entry import KILL_HOLDER, Entry
from tenfold.chaos.nemesis.faults.zones import OUTAGE_TIMEOUTS, Zone
from tenfold.chaos.nemesis.schedules.random import FAULT_DURATION_S
from tenfold.chaos.nemesis.schedules.timeline import draw_times
from tenfold.chaos.nemesis.target import failover_unit_s
from tenfold.chaos.run_command.run import with_timeline
from tenfold.chaos.selftest.experiment import Options
from tenfold.chaos.selftest.workloads.registry import LOCK_WORKLOAD
from tenfold.cluster.errors import invalid
from tenfold.cluster.ring.zones import ZONE_PREFIX

CALM_S = 2.0
"""The time before the first fault, in which the usual latency is measured."""
LONG_FAULT_FACTOR = 4
"""A fault such as `stalled-disk` must outlast the time in which a shard has to answer again."""
ZONE_RETURN_S = 7.0
"""The time after the loss of a zone, in which its nodes start, catch up and get their leaders back."""


def with_fixed_faults(options: Options, variants: Sequence[Options]) -> Options:
    """Return the options of one of the `variants` with its timeline. Raises InvalidArgument.

    The faults of clients, and those in rounds other than `zone`, stay as they are.
    """
    nodes = [f"n{number}" for number in range(1, min(variant.nodes for variant in variants) + 1)]
    zones = options.zones[: len(nodes)]
    options = with_timeline(options, nodes, zones)
    if not options.is_variant:  # --repeat alone repeats the experiment as it is.
        return options
    unit_s = failover_unit_s(max(variant.topology.election_timeout_s for variant in variants))
    drawn = [name for name in options.faults if name in NODE_FAULTS and not runs_in_rounds(name)]
    timeline = [*options.timeline, *_draw(drawn, options, nodes, FAULT_DURATION_S * unit_s)]
    duration_s = options.duration_s
    if Zone.name in options.faults:
        lost_s, start_s = OUTAGE_TIMEOUTS * unit_s, duration_s + ZONE_RETURN_S if timeline else CALM_S
        round_s = 2 * len(set(zones)) * (lost_s + ZONE_RETURN_S)
        losses = _lose_zones(sorted(set(zones)), start_s, lost_s, has_holders=LOCK_WORKLOAD in options.workloads)
        rounds = options.rounds or ceil(duration_s / round_s)
        timeline += [replace(entry, every_s=round_s) if rounds > 1 else entry for entry in losses]
        duration_s = start_s + rounds * round_s
    fixed = tuple(name for name in options.faults if name in (*drawn, Zone.name))
    others = tuple(name for name in options.faults if name not in fixed)
    return msgspec.structs.replace(
        options, faults=others, fixed_faults=fixed, timeline=tuple(timeline), duration_s=duration_s
    )


def _draw(names: Sequence[str], options: Options, nodes: Sequence[str], for_s: float) -> list[Entry]:
    requested = [Entry(name, for_s=for_s * (LONG_FAULT_FACTOR if NODE_FAULTS[name].is_long else 1)) for name in names]
    last_s = options.duration_s - for_s  # A fault that the end cut short would be no test.
    entries = list(draw_times(requested, options.timeline, last_s, options.seed, CALM_S))
    if len(entries) < len(names):
        raise invalid("duration", f"{options.duration_s:g}s leave no time for each of {', '.join(names)}; raise it")
    victims = shuffled_cycle(nodes, random_for(options.seed, "victims"))
    return [replace(entry, target=next(victims)) for entry in entries]


def _lose_zones(zones: Sequence[str], at_s: float, for_s: float, *, has_holders: bool) -> Iterator[Entry]:
    for zone in zones:
        target = ZONE_PREFIX + zone
        if has_holders:
            yield Entry(KILL_HOLDER, target, at_s, optional=True)
        yield Entry("kill", target, at_s, for_s)
        at_s += for_s + ZONE_RETURN_S
        yield Entry("partition", target, at_s, for_s, with_clients=True)
        at_s += for_s + ZONE_RETURN_S
