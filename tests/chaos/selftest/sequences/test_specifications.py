"""Each specification covers its service's API, and short sequences in virtual time conform to it."""

import inspect
from annotationlib import Format

import pytest

from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.sequences.specified_table import SpecifiedTable
from tenfold.chaos.selftest.service import CORE_SERVICES, load_service, load_tables
from tenfold.chaos.selftest.sim import run as simulation
from tests.chaos.selftest.sequences.operations import NO_SETTINGS, public_methods

SPECIFIED = [service for service in CORE_SERVICES if load_service(service).conformance]


def specified_tables(services):
    return [table for table in load_tables(services) if issubclass(table, SpecifiedTable)]


def parameters(method):
    return inspect.signature(method, annotation_format=Format.FORWARDREF).parameters.keys()


@pytest.fixture
def simulate(monkeypatch):
    monkeypatch.setattr(simulation, "load_tables", specified_tables)

    def run(service, *faults, intensity):
        monkeypatch.setattr(simulation, "INTENSITY", intensity)
        options = simulation.Options(1, 5, 3, 2, kinds=faults, workload=service)
        return simulation.run_seed(options.for_sequences())

    return run


@pytest.mark.parametrize("service", SPECIFIED)
def test_every_public_call_and_option_is_specified_or_excluded_with_a_reason(service):
    """`test_tables.py` checks that each is also drawn."""
    tables = specified_tables([service])
    excluded = {name for table in tables for names in table.excluded for name in names.split()}
    missing = []
    for name, method in public_methods(service).items():
        defined = [getattr(table.specification, name) for table in tables if hasattr(table.specification, name)]
        if name not in excluded and not defined:
            missing.append(name)
        elif name not in excluded:
            options = parameters(method) - NO_SETTINGS - set().union(*map(parameters, defined))
            missing += [f"{name}.{option}" for option in options if not {f"{name}.{option}", f"*.{option}"} & excluded]
    assert not missing


@pytest.mark.long
@pytest.mark.parametrize("service", SPECIFIED)
def test_short_sequences_conform(simulate, service):
    result = simulate(service, "kill-leader", intensity=0.7)
    assert result.verdict == "ok", "\n".join(result.reasons)
    assert {row.name: row.result for row in result.guarantees}[f"{service}-conforms"] == "held"


@pytest.mark.long
@pytest.mark.parametrize("service", SPECIFIED)
def test_a_wrong_reply_without_a_fault_violates_conformance(simulate, service):
    with inject_bug(ALL_BUGS[load_service(service).conformance.bug]):
        result = simulate(service, intensity=2)
    assert result.reasons[0].startswith(f"{service}-conforms: ")
