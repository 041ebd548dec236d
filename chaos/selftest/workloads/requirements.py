"""Finds everything that the workloads of a run need and the host lacks, before anything starts."""

from __future__ import annotations

from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path

from tenfold.chaos.selftest.workloads.registry import load_modules
from tenfold.cluster.errors import invalid
from tenfold.cluster.installation import install_command


def require_libraries(workloads: Iterable[str]) -> None:
    """Raise InvalidArgument, with one command that installs them all, if optional packages are missing."""
    modules = load_modules("workload")
    users: dict[str, list[str]] = {}
    for workload in workloads:
        for library in modules[workload].WORKLOAD.libraries:
            if find_spec(library.replace("-", "_")) is None:
                users.setdefault(library, []).append(workload)
    if users:
        missing = "; ".join(f"{library} for {', '.join(names)}" for library, names in sorted(users.items()))
        raise invalid(
            "load", f"libraries are missing ({missing}); install them with: {install_command(*sorted(users))}"
        )


def require_postgres(workloads: Iterable[str], cluster_directory: Path) -> None:
    """Raise InvalidArgument if a workload needs Postgres, and a new cluster in this directory would have none."""
    modules = load_modules("workload")
    if users := [workload for workload in workloads if modules[workload].WORKLOAD.needs_postgres]:
        from tenfold.node.engines.postgres import programs  # Other runs need not import it.

        try:
            programs.find(cluster_directory)
        except LookupError as error:
            raise invalid("load", f"cannot run {', '.join(users)}: {error}") from None
