"""Turns the options of `tenfold sim` into those of a run. It imports the simulator late, as `sim_cli.py` does."""

from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import typer

from tenfold.chaos.selftest.sim.knobs import NODES_MAX
from tenfold.chaos.selftest.workloads.registry import (
    FILE_CLIENTS,
    SIMULATED_FILE_FAULTS,
    find_workload_file,
    is_workload_file,
)
from tenfold.client.cli.cluster.options import parse_zones
from tenfold.client.cli.command import was_passed
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.commands import SIMULATE, describe_other_commands

if TYPE_CHECKING:
    from tenfold.chaos.selftest.sim.run import Options

FILE_MINUTES = 0.5
NODES_MIN = 3
"""Every shard has at least three replicas, each on a different node."""
FILE_SHARD_COUNTS = (2, 3)
"""A single shard would accept a transaction that a real cluster refuses with CROSS_SHARD."""


class Settings(NamedTuple):
    """What all seeds of a command share. An empty `faults`, or 0 for `nodes` or `data_shards`, lets the seed choose."""

    duration_s: float
    faults: str
    workload: str
    nodes: int
    data_shards: int
    clients: int
    zones: str | None = None
    zone_rtt: str | None = None
    leaders: str | None = None
    election_timeout: str | None = None
    replicas: int | None = None

    def to_options(self, seed: int) -> Options:
        """Validate the settings and return the options of one run. Raises InvalidArgument."""
        from tenfold.chaos.selftest.sim.faults.schedule import ALL_KINDS, GROUPS, expand_groups, kinds_for_seed
        from tenfold.chaos.selftest.sim.faults.staged import failovers_for
        from tenfold.chaos.selftest.sim.run import REPLICATION_FACTOR, Further, Options
        from tenfold.chaos.selftest.sim.workloads.combined import load_workload, respell_workloads
        from tenfold.chaos.selftest.workloads.requirements import require_file_for_client_faults
        from tenfold.cluster.local.cluster_file import check_settings
        from tenfold.cluster.topology import parse_topology

        also_usual = load_workload(self.workload).extra_fault_kinds
        kinds = expand_groups(fault_names(self.faults)) if self.faults else kinds_for_seed(seed, also_usual)
        if unknown := [kind for kind in kinds if kind not in ALL_KINDS]:
            names = ", ".join((*GROUPS, *ALL_KINDS))
            elsewhere = describe_other_commands(unknown[0], SIMULATE)
            raise invalid("faults", elsewhere or f"{unknown[0]!r} is not one of {names}")
        if self.nodes and not NODES_MIN <= self.nodes <= NODES_MAX:
            advice = "use 0 to let the seed decide"
            raise invalid("nodes", f"must be {NODES_MIN} to {NODES_MAX}, not {self.nodes}; {advice}")
        replicas = self.replicas or REPLICATION_FACTOR
        if 0 < self.nodes < replicas:
            raise invalid("nodes", f"must be at least {replicas}, the number of replicas")
        zones = tuple(parse_zones(self.zones))
        topology = parse_topology(zones, self.zone_rtt, self.leaders, self.election_timeout)
        check_settings(self.nodes or replicas, replicas=1, shards=1, zones=zones, topology=topology)
        has_stated_times = self.zone_rtt is not None or self.election_timeout is not None
        require_file_for_client_faults([self.workload], kinds)
        is_file = is_workload_file(self.workload)
        return Options(
            seed,
            self.duration_s,
            self.nodes or (replicas if is_file else 0),
            self.data_shards or (FILE_SHARD_COUNTS[seed % len(FILE_SHARD_COUNTS)] if is_file else 0),
            self.clients,
            kinds=kinds,
            workload=respell_workloads(self.workload),
            replicas=replicas,
            zones=zones,
            topology=topology,
            shipped_limits=has_stated_times or is_file,  # Drawn limits would have another election timeout.
            assesses_guarantees=is_file,
            sequences=Further.NONE if is_file else Further.AFTERWARDS,
            scenarios=Further.NONE if is_file else Further.AFTERWARDS,
            failovers=() if is_file else failovers_for(kinds),
        )

    def with_defaults_of_file(self, context: typer.Context, *, is_experiment: bool = False) -> Settings:
        """Check a workload file, if there is one, and apply its defaults. An experiment has a duration and faults."""
        from tenfold.chaos.selftest.workloads.requirements import load_model

        path = find_workload_file(self.workload)
        if path is None:
            return self
        load_model(path)
        return self._replace(
            duration_s=self.duration_s if is_experiment or has_duration(context) else FILE_MINUTES * 60,
            faults=self.faults or SIMULATED_FILE_FAULTS,
            clients=self.clients if was_passed(context, "clients") else FILE_CLIENTS,
        )


def has_duration(context: typer.Context) -> bool:
    return was_passed(context, "duration") or was_passed(context, "minutes")


def fault_names(faults: str) -> list[str]:
    """Split a `--faults` value."""
    return faults.split(",") if faults else []


def default_settings(path: Path) -> Settings:
    """Return the settings of a workload file without options."""
    return Settings(FILE_MINUTES * 60, SIMULATED_FILE_FAULTS, str(path), 0, 0, FILE_CLIENTS)
