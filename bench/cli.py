"""`tenfold bench`: measure throughput, latency and failover time on this host."""

from __future__ import annotations

from types import MappingProxyType

import typer

from tenfold.bench import (
    compare,
    costs,
    dashboard,
    fixture,
    lock,
    move,
    quorums,
    replication,
    scale,
    simulator,
)
from tenfold.bench.explore import command as explore
from tenfold.bench.failover import command as failover
from tenfold.bench.hops import command as hops
from tenfold.bench.paired import command as paired
from tenfold.bench.runs import command as runs
from tenfold.bench.saturation import command as load
from tenfold.bench.space import growth, soak
from tenfold.bench.suite import command as suite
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
