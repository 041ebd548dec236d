"""`tenfold bench`: measure throughput, latency and failover time on this host."""

from importlib import import_module
from types import MappingProxyType
from typing import Any

import typer

from tenfold.bench.harness.data_disk import temporary_files_on_disk
from tenfold.bench.harness.report import DEFAULT_OUT
from tenfold.bench.studies.compare import command as compare
from tenfold.bench.studies.diff import command as diff
from tenfold.bench.studies.failover import command as failover
from tenfold.bench.studies.load import command as load
from tenfold.bench.studies.quorums import command as quorums
from tenfold.bench.studies.replication import command as replication
from tenfold.bench.studies.scale import command as scale
from tenfold.client.cli.typer_classes import SectionedGroup
from tenfold.cluster import extensions

STUDIES = (load, scale, replication, failover, quorums, compare, diff)
INTERNAL = MappingProxyType(
    {
        "growth": "tenfold.bench.internal.space.growth",
        "interfaces": "tenfold.bench.internal.interfaces.command",
        "lock": "tenfold.bench.internal.lock",
        "move": "tenfold.bench.internal.move",
        "overload": "tenfold.bench.internal.overload",
        "paired": "tenfold.bench.internal.paired.command",
        "sim": "tenfold.bench.internal.simulator",
        "soak": "tenfold.bench.internal.space.soak",
        "wal": "tenfold.bench.internal.wal",
        **extensions.commands_in("bench"),
    }
)
"""The modules of the maintainers' commands, which the wheel lacks. CONTRIBUTING.md lists them instead of the help."""
IS_CHECKOUT = (extensions.ROOT / "bench/internal/__init__.py").exists()


class BenchGroup(SectionedGroup):
    sections = MappingProxyType(
        {
            "Capacity": ("load", "scale"),
            "Replication and faults": ("replication", "failover", "quorums"),
            "Comparisons": ("compare", "diff"),
        }
    )

    def invoke(self, ctx: Any) -> Any:
        with temporary_files_on_disk():
            return super().invoke(ctx)

    def advise(self, word: str) -> str:
        if word in INTERNAL:
            return f"`tenfold bench {word}` is not installed; run it from a checkout of Tenfold, after `make setup`"
        return super().advise(word)


app = typer.Typer(
    cls=BenchGroup.with_late_commands(INTERNAL if IS_CHECKOUT else (), lambda name: import_module(INTERNAL[name]).app),
    epilog=f"Start with `tenfold bench load`. Each benchmark starts its own clusters, "
    f"and writes its report to {DEFAULT_OUT}.",
)
for study in STUDIES:
    app.add_typer(study.app)
