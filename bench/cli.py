"""`tenfold bench`: measure throughput, latency and failover time on this host."""

from __future__ import annotations

import typer

from tenfold.bench import (
    compare,
    costs,
    dashboard,
    failover,
    fixture,
    lock,
    move,
    quorums,
    replication,
    scale,
    simulator,
)
from tenfold.bench.explore import command as explore
from tenfold.bench.paired import command as paired
from tenfold.bench.space import growth, soak

app = typer.Typer()
app.add_typer(failover.app)
app.add_typer(explore.app)
app.add_typer(fixture.app)
app.add_typer(lock.app)
app.add_typer(move.app)
app.add_typer(compare.app)
app.add_typer(replication.app)
app.add_typer(quorums.app)
app.add_typer(scale.app)
app.add_typer(dashboard.app)
app.add_typer(soak.app)
app.add_typer(growth.app)
app.add_typer(paired.app)
app.add_typer(simulator.app)
app.add_typer(costs.app)
