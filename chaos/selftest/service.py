"""The definition of a core service, and the lookup of the six.

A core service has a folder in `services`, whose `service.py` defines `SERVICE`. Only the folders that a run uses are
imported. Its tables of operations and its planted bugs are imported later still, and only if the run needs them.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple

from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios.scenario import Scenario
from tenfold.chaos.selftest.workloads.registry import load_modules
from tenfold.cluster import extensions

if TYPE_CHECKING:
    from tenfold.chaos.selftest.sequences.table import Table

CORE_SERVICES = ("kv", "lock", "queue", "stream", "blob", "cache")
"""In the order of reports. What a simulated seed does depends on it too."""

_FOLDERS = Path(__file__).with_name("services")


class Service(NamedTuple):
    """All that the harness knows about one core service, beside the guarantees that its workloads' checkers assess."""

    name: str
    other_workloads: Sequence[str]
    """The workloads in its subfolders that bring its scenarios and sequences, as the one of its name does."""
    scenarios: Sequence[Scenario]
    transparency: Guarantee
    """The guarantee of its generated sequences."""
    overlaps: Mapping[str, str]
    """By the short name of a guarantee, those that one event can break together with it. It applies both ways."""
    unobservable: Sequence[str] = ()
    """The guarantees that are checked on the nodes' disks, so that no call of a client can contradict them."""
    sidecars: Sequence[str] = ()
    """The tasks that a simulated node runs for its scenarios beside the state machines, as keys of `FileServices`."""
    conformance: Guarantee | None = None
    """The further guarantee of its sequences, if it has a specification."""
    replaced_probes: Mapping[Guarantee, str] = MappingProxyType({})
    """The guarantees of probes that only stored histories have, with what a passed trial has observed."""
    needs_true_clocks: bool = False
    """Whether its timers follow the wall clock, so that the sequences cannot check them beside clock faults."""


def load_service(name: str) -> Service:
    service: Service = import_module(f"{__package__}.services.{name}.service").SERVICE
    return service


@cache
def service_of(workload: str) -> str:
    """Return the name of the core service that a workload uses, or ""."""
    for name in CORE_SERVICES:
        is_in_folder = workload.isidentifier() and (_FOLDERS / name / workload).is_dir()
        if workload == name or (is_in_folder and workload in load_service(name).other_workloads):
            return name
    services = (manifest.core_workloads.get(workload) for manifest in extensions.manifests().values())
    return next(filter(None, services), "")


def services_of(workloads: Iterable[str]) -> list[str]:
    """Return the names of the core services that these workloads use."""
    return list(dict.fromkeys(filter(None, map(service_of, workloads))))


def scenarios_by_workload(workloads: Sequence[str]) -> dict[str, list[Scenario]]:
    """Return the scenarios of each workload.

    A shared scenario runs once. It belongs to the workload that is named after its service, or else to the first.
    """
    scenarios: dict[str, list[Scenario]] = {name: [] for name in workloads}
    for service in services_of(workloads):
        users = [name for name in workloads if service_of(name) == service]
        for scenario in load_service(service).scenarios:
            if owners := [name for name in users if name in (scenario.workloads or users)]:
                scenarios[service if service in owners else owners[0]].append(scenario)
    return scenarios


def scenarios_of(workloads: Sequence[str]) -> list[Scenario]:
    return [scenario for group in scenarios_by_workload(workloads).values() for scenario in group]


def transparency_of(workloads: Iterable[str]) -> list[Guarantee]:
    """Return the guarantees of these workloads' sequences."""
    services = map(load_service, services_of(workloads))
    return [guarantee for service in services for guarantee in (service.conformance, service.transparency) if guarantee]


def replaced_probes_of(service: str, recorded: Collection[str]) -> list[Scenario]:
    """Return stand-ins for the former probes of a service whose guarantees are among the `recorded` names."""
    probes = load_service(service).replaced_probes.items()
    return [Scenario(guarantee, _replaced, text) for guarantee, text in probes if guarantee.full_name("") in recorded]


async def _replaced(trial: object) -> None:
    raise NotImplementedError("the sequences have replaced this probe")


def load_tables(workloads: Iterable[str]) -> list[type[Table]]:
    """Import the tables of operations of these workloads' services, and those of their protocols."""
    workloads = list(workloads)
    modules = load_modules("operations")
    names = dict.fromkeys([*services_of(workloads), *workloads])
    return [table for name in names if name in modules for table in modules[name].TABLES]
