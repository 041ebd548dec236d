"""The options of `tenfold chaos run`, and their parsers. `chaos check` and `chaos nemesis` share some of them."""

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import typer

from tenfold.chaos.nemesis.catalog import FAULTS
from tenfold.chaos.nemesis.faults.holders import TIMED_HOLDER_FAULTS
from tenfold.chaos.selftest.duration import parse_lock_ttl_ms
from tenfold.chaos.selftest.workloads.registry import (
    LOCK_WORKLOAD,
    find_workload_file,
    workloads_with,
)
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.commands import RUN, describe_other_commands
from tenfold.cluster.faults.durations import to_seconds
from tenfold.cluster.ring.zones import ZONES_MIN
from tenfold.cluster.service_names import respell
from tenfold.cluster.topology import Topology

SYNC_TIME_S_MAX = 0.2

Experiment = Annotated[
    str | None,
    typer.Argument(metavar="NAME", help="A preset, a workload or an experiment file. Options replace its values."),
]
Workloads = Annotated[
    str, typer.Option("--workload", metavar="NAMES", help="Run these workloads, such as kv,queue, or your own FILE.py.")
]
Faults = Annotated[str, typer.Option(metavar="NAMES", help="Inject these faults; see `tenfold docs reference/faults`.")]
Duration = Annotated[str, typer.Option(help="Inject faults for this long, such as 60s or 5m.")]
Seed = Annotated[int | None, typer.Option(help="Repeat the load and faults of this seed. Default: random.", min=0)]
Out = Annotated[Path | None, typer.Option(help="Write the results to this directory. Default: one under build/chaos.")]
Quick = Annotated[
    bool, typer.Option("--quick", help="Answer in about a minute, with few faults and without the slow checks.")
]
Require = Annotated[
    str | None,
    typer.Option(metavar="NAMES", help="Give the verdict unknown unless these guarantees, or all, were exercised."),
]
FailFast = Annotated[bool, typer.Option("--fail-fast", help="End the faults at the first violation.")]
Verbose = Annotated[bool, typer.Option("--verbose", help="Also print every guarantee, the counters and the steps.")]
Junit = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Write a test case for each guarantee to this JUnit XML file.")
]
RunningCluster = Annotated[Path | None, typer.Option("--dir", help="Use the empty, running cluster in this directory.")]
Repeat = Annotated[int | None, typer.Option(help="Run each variant this many times. Default: 3.", min=1, max=100)]
Rounds = Annotated[int, typer.Option(help="Run this many rounds of faults such as power. 0 fills --duration.", min=0)]
Rate = Annotated[int | None, typer.Option(help="Share this many operations per second among the workloads.", min=1)]
LockTtl = Annotated[
    str | None, typer.Option(metavar="DURATION", help="Give lock holders this TTL: 500ms to 60s. Default: at random.")
]
Fencing = Annotated[bool, typer.Option(help="Check fencing tokens on writes under a lock.")]
StrictTiming = Annotated[
    bool, typer.Option("--strict-timing", help="Also report a lock that is freed late. This needs a quiet host.")
]
ShippedLimits = Annotated[
    bool, typer.Option("--shipped-limits", help="Keep the usual sizes of the log and the change feed, not small ones.")
]
PlantedBug = Annotated[
    str | None, typer.Option(metavar="NAME", help="Plant a bug from `tenfold docs reference/guarantees`.")
]


def parse_names(field: str, text: str, choices: Iterable[str]) -> tuple[str, ...]:
    """Split a comma-separated list of `choices` and drop duplicates. Raises InvalidArgument for the option `field`."""
    valid_names = list(choices)
    names = tuple(dict.fromkeys(respell(word.strip(), valid_names) for word in text.split(",") if word.strip()))
    if not names:
        raise invalid(field, f"the list is empty; choose from {', '.join(valid_names)}")
    if unknown := [name for name in names if name not in valid_names]:
        raise invalid(field, f"{unknown[0]!r} is not one of {', '.join(valid_names)}")
    return names


def parse_faults(text: str) -> tuple[str, ...]:
    """Parse `--faults`. Raises InvalidArgument."""
    names = [name.strip() for name in text.split(",")]
    for name in names:
        if name in TIMED_HOLDER_FAULTS:
            raise invalid(
                "faults", f"{name} is an entry of an experiment file's timeline; `holder` kills random holders"
            )
        if name not in FAULTS and (advice := describe_other_commands(name, RUN)):
            raise invalid("faults", advice)
    return tuple(parse_names("faults", ",".join(names), FAULTS))


def check_cluster(
    nodes: int, replicas: int, shards: int, zone_names: list[str], topology: Topology, kinds: tuple[str, ...]
) -> None:
    """Raise InvalidArgument unless such a cluster is valid and suits these kinds of faults."""
    from tenfold.chaos.selftest.experiment.options import REPLICAS_MIN
    from tenfold.cluster.local.cluster_file import check_settings

    check_settings(nodes, replicas, shards, zone_names, topology)
    if "zone" in kinds and min(replicas, len(set(zone_names[:nodes]))) < ZONES_MIN:
        raise invalid("zones", f"the fault zone needs {ZONES_MIN} replicas and as many zones, as in --zones a,b,c")
    if replicas < REPLICAS_MIN and (attacks := {"lose-target", "hide-promotion"}.intersection(kinds)):
        raise invalid("replicas", f"the fault {min(attacks)} needs at least {REPLICAS_MIN}, not {replicas}")
    if "replicas" in kinds and replicas == nodes:
        raise invalid("nodes", f"{nodes}, must be more than --replicas so that the replication factor can rise")


def parse_workloads(text: str) -> tuple[str, ...]:
    """Parse `--workload`. Raises InvalidArgument for an unknown name, or if libraries are missing."""
    from tenfold.chaos.selftest.workloads.requirements import load_model, require_libraries

    if path := find_workload_file(text):
        load_model(path)  # Its mistakes are reported before anything starts.
        return (text,)
    workloads = parse_names("workload", text, workloads_with("workload"))
    require_libraries(workloads)
    return workloads


def parse_lock_ttl(text: str | None, workloads: Iterable[str]) -> int | None:
    """Return `--lock-ttl` in milliseconds, or None. Raises InvalidArgument, also if no workload would use it."""
    if text is None:
        return None
    ttl_ms = parse_lock_ttl_ms(text)
    if LOCK_WORKLOAD not in workloads:
        raise invalid("lock_ttl", f"applies only to the workload {LOCK_WORKLOAD}")
    return ttl_ms


def parse_sync_time(text: str | None) -> float:
    """Return `--sync-time` in milliseconds, or 0. Raises InvalidArgument."""
    if text is None:
        return 0.0
    if not text.endswith("s") or not 0 < (seconds := to_seconds("sync_time", text)) <= SYNC_TIME_S_MAX:
        raise invalid(
            "sync_time", f"{text!r} must have a unit, and be above 0 and at most {1000 * SYNC_TIME_S_MAX:g}ms"
        )
    return round(1000 * seconds, 6)


def parse_required(text: str | None, workloads: Iterable[str]) -> tuple[str, ...]:
    """Parse `--require`. Raises InvalidArgument for a guarantee that none of the workloads checks."""
    from tenfold.chaos.selftest.verdict import requirable_names

    return () if text is None else parse_names("require", text, requirable_names(workloads))


def parse_bug(name: str | None) -> str:
    """Return the value of `--bug`, or "" for none. Raises InvalidArgument if the catalogue has no such bug."""
    if name is None:
        return ""
    from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS

    if name not in ALL_BUGS:
        raise invalid("bug", f"{name!r} is not a planted bug; `tenfold docs reference/guarantees` lists them")
    return name
