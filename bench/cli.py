"""`tenfold bench`: measure throughput, latency and failover time on this host."""

from __future__ import annotations

from types import MappingProxyType

import typer

from tenfold.bench.internal import costs, dashboard, fixture, lock, move, simulator
from tenfold.bench.internal.explore import command as explore
from tenfold.bench.internal.hops import command as hops
from tenfold.bench.internal.paired import command as paired
from tenfold.bench.internal.space import growth, soak
from tenfold.bench.internal.suite import command as suite
from tenfold.bench.studies.compare import command as compare
from tenfold.bench.studies.diff import command as runs
from tenfold.bench.studies.failover import command as failover
from tenfold.bench.studies.load import command as load
from tenfold.bench.studies.quorums import command as quorums
from tenfold.bench.studies.replication import command as replication
from tenfold.bench.studies.scale import command as scale
from tenfold.client.cli.typer_classes import SectionedGroup

USERS_BENCHMARKS = ("load", "replication", "quorums", "scale", "failover", "compare", "diff")
"""These answer a question about system design. The others guard Tenfold's own performance."""


class BenchGroup(SectionedGroup):
    sections = MappingProxyType({"Explore a design": USERS_BENCHMARKS})
    last_heading = "For work on Tenfold itself"


app = typer.Typer(cls=BenchGroup)
app.add_typer(failover.app)
app.add_typer(explore.app)
app.add_typer(suite.app)
app.add_typer(fixture.app)
app.add_typer(lock.app)
app.add_typer(move.app)
app.add_typer(compare.app)
app.add_typer(load.app)
app.add_typer(replication.app)
app.add_typer(runs.app)
app.add_typer(quorums.app)
app.add_typer(scale.app)
app.add_typer(dashboard.app)
app.add_typer(soak.app)
app.add_typer(growth.app)
app.add_typer(paired.app)
app.add_typer(hops.app)
app.add_typer(simulator.app)
app.add_typer(costs.app)
