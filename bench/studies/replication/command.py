"""`tenfold bench replication`: its options."""

from collections.abc import Iterable
from dataclasses import replace
from types import MappingProxyType
from typing import Annotated

import typer

from tenfold.bench.harness.cluster import REPLICAS_MAX, VALUE_BYTES
from tenfold.bench.harness.drivers import WrongDataError
from tenfold.bench.harness.host import check_host
from tenfold.bench.harness.options import BYTES, COUNT, MILLISECONDS, parse_integers, parse_names, parse_numbers
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, OutOption, QuickOption
from tenfold.bench.studies.replication.cases import BASE_REPLICAS, READS, WRITES_BY_SERVICE
from tenfold.bench.studies.replication.plan import HEADLINE_TOPICS, SELECTABLE_TOPICS, SWEPT_TOPICS, Plan
from tenfold.bench.studies.replication.report import build_report
from tenfold.bench.studies.replication.runner import run_plan
from tenfold.bench.studies.replication.selection import SETTINGS, topics_of, with_topics_for
from tenfold.bench.studies.replication.testbed import WRITERS
from tenfold.client.cli.command import command, was_passed
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.errors import invalid
from tenfold.cluster.limits import DEFAULT

app = typer.Typer()

SERVICES = WRITES_BY_SERVICE | {name: (writer.work,) for name, writer in WRITERS.items()}
"""The writes of each value of `--service`."""

CALLERS = (1, 4, 16, 64, 256)
RTT_MS_MAX = 400
FSYNC_MS_MAX = 200
"""Longer delays would come close to the election timeout of one second."""
BATCH_MAX = 1000
ROUNDS = 9
"""The fewest whose confidence interval leaves out one disturbed round at each end."""
SECONDS = 0.1
QUICK_SECONDS = 0.05
QUICK_RTT = "0,40ms"
DEFAULTS = MappingProxyType(
    {
        "--replicas": "1,3,5",
        "--rtt": "0,2,40ms",
        "--fsync": "0,2,10ms",
        "--consistency": "linearizable,lease,stale",
        "--batch": "1,10,100,1000",
        "--value-size": "100,16KiB,256KiB",
    }
)

Replicas = Annotated[str, typer.Option("--replicas", help="Compare these replication factors. 3 is always included.")]
Rtts = Annotated[str, typer.Option("--rtt", help="Add these round trips between nodes, in milliseconds.")]
Fsyncs = Annotated[str, typer.Option("--fsync", help="Add these times to each fsync, in milliseconds.")]
Consistencies = Annotated[str, typer.Option("--consistency", help="Read keys at these consistency levels.")]
Batches = Annotated[str, typer.Option("--batch", help="Write keys in batches of these sizes.")]
ValueSizes = Annotated[str, typer.Option("--value-size", help="Write values of these sizes, in bytes or KiB.")]
Services = Annotated[
    str | None,
    typer.Option(
        "--service",
        help=f"Compare the writes of these services: {', '.join(SERVICES)}. Default: all that are installed, "
        "or keys with --quick.",
    ),
]
Rounds = Annotated[int, typer.Option("--rounds", min=2, max=100, help="Measure each point this often.")]
Seconds = Annotated[
    float | None,
    typer.Option("--seconds", help=f"Measure a point for at least this many seconds per round. Default: {SECONDS}."),
]
Only = Annotated[
    str,
    typer.Option("--only", help=f"Answer only these questions, separated by commas: {', '.join(SELECTABLE_TOPICS)}."),
]


@command(app, interrupted=INTERRUPTED)
async def replication(
    output: Output,
    context: typer.Context,
    out: OutOption = DEFAULT_OUT,
    quick: QuickOption = False,
    service: Services = None,
    replicas: Replicas = DEFAULTS["--replicas"],
    rtt: Rtts = DEFAULTS["--rtt"],
    fsync: Fsyncs = DEFAULTS["--fsync"],
    consistency: Consistencies = DEFAULTS["--consistency"],
    batch: Batches = DEFAULTS["--batch"],
    value_size: ValueSizes = DEFAULTS["--value-size"],
    rounds: Rounds = ROUNDS,
    seconds: Seconds = None,
    only: Only = "",
) -> None:
    """Measure what replicas, slow links and slow disks add to a request.

    With --quick, it answers three questions in half a minute: what more replicas, a slow link and a slow follower cost.

    A full run takes about ten minutes. It also varies zones, fsync time, read consistency, batch size and value size,
    and shows the results beside the theoretical minimum in replication.html. It measures how long a lost replica takes
    to rebuild at several bandwidths, and what weaker modes lose in a failover.

    Options that you combine, such as --replicas 3,5 --rtt 20ms, are also measured together. That answer comes first.
    """
    if seconds is not None and not 0 < seconds <= 60:
        raise invalid("--seconds", f"{seconds:g} must be above 0 and at most 60")
    replica_counts = parse_integers("--replicas", replicas, COUNT, low=1, high=REPLICAS_MAX)
    rtts_ms = parse_numbers(
        "--rtt", QUICK_RTT if quick and not was_passed(context, "rtt") else rtt, MILLISECONDS, low=0, high=RTT_MS_MAX
    )
    fsyncs_ms = parse_numbers("--fsync", fsync, MILLISECONDS, low=0, high=FSYNC_MS_MAX)
    batches = parse_integers("--batch", batch, COUNT, low=1, high=BATCH_MAX)
    value_sizes = parse_integers("--value-size", value_size, BYTES, low=1, high=DEFAULT.value_bytes_max)
    services = _choose_services("keys" if quick and service is None else service)
    default_topics = HEADLINE_TOPICS if quick else ()
    plan = Plan(
        writes=tuple(work for name in services for work in SERVICES[name]),
        reads=tuple(READS[level] for level in parse_names("--consistency", consistency, READS)),
        replicas=_with_baseline(BASE_REPLICAS, replica_counts),
        rtts_ms=_with_baseline(0.0, rtts_ms),
        fsyncs_ms=_with_baseline(0.0, fsyncs_ms),
        batches=_with_baseline(1, batches),
        value_sizes=_with_baseline(VALUE_BYTES, value_sizes),
        callers=CALLERS,
        rounds=rounds,
        seconds=seconds or (QUICK_SECONDS if quick else SECONDS),
        only=tuple(parse_names("--only", only, SELECTABLE_TOPICS)) if only else default_topics,
        is_quick=quick,
    )
    given_options = [option for option in SETTINGS if was_passed(context, option.removeprefix("--").replace("-", "_"))]
    selected = plan.only
    plan = replace(with_topics_for(plan, given_options), combined_options=tuple(given_options))
    if only and (added := plan.only[len(selected) :]):
        note(f"bench: --only also includes {', '.join(added)}, because some values would otherwise have no effect")
    for topic in plan.only if only else ():
        if topic in SWEPT_TOPICS and topic not in plan.sweeps():
            raise invalid("--only", f"{topic} has nothing to compare; give its setting at least two values")
    out.mkdir(parents=True, exist_ok=True)  # This fails before the run if the report cannot be written.
    # Every headline names the first kind of write, so a single one needs no table.
    tabulated_options = [option for option in given_options if option != "--service" or len(plan.writes) > 1]
    other_programs = check_host()
    try:
        results = await run_plan(plan)
    except WrongDataError as error:
        fail(Exit.FAILED, f"the cluster returned wrong data: {error}")
    build_report(results, topics_of(tabulated_options)).publish(output, out, other_programs)


def _with_baseline[Number: float](baseline: Number, values: Iterable[Number]) -> tuple[Number, ...]:
    """Return a setting's distinct values in ascending order, with the baseline that the report compares them to.

    A baseline of no delay therefore comes first, which `Results.checks` relies on.
    """
    return tuple(sorted({baseline, *values}))


def _choose_services(option: str | None) -> list[str]:
    """Return the services that `--service` names, or by default all that this host can run."""
    services = list(SERVICES) if option is None else parse_names("--service", option, SERVICES)
    for name, writer in WRITERS.items():
        if name in services and (reason := writer.describe_missing()):
            if option is not None:
                raise invalid("--service", reason)
            note(f"bench: {name.capitalize()} is left out: {reason}")
            services.remove(name)
    return services
