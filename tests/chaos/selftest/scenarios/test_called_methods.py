"""A bare `chaos run` calls every public method of the six services, unless there is a reason not to.

This is measured: the journeys and the tables of operations of the bare run's services are executed in the simulator.
A call counts only if they make it themselves, and not if it is a step of another method.
"""

import asyncio
import inspect
import re
import sys
from functools import wraps

import pytest

from tenfold.chaos.run_command.presets import PRESETS
from tenfold.chaos.selftest.experiment.options import Options
from tenfold.chaos.selftest.sequences import dice
from tenfold.chaos.selftest.sequences.leaders import Leaders
from tenfold.chaos.selftest.sequences.table import Side
from tenfold.chaos.selftest.service import load_tables, services_of
from tenfold.client.blob.file_objects import Reader, Writer
from tests.chaos.selftest.scenarios.simulation import journeys_of, simulate
from tests.chaos.selftest.sequences.operations import CLASSES, run_every_operation
from tests.client.contract.table import RETURNED, SERVICES

pytestmark = pytest.mark.long

BARE_RUN = PRESETS["services"].defaults
OWNERS = {name: classes[0] for name, classes in (CLASSES | RETURNED).items()} | {
    "blob.Reader": Reader,
    "blob.Writer": Writer,
}
SEQUENCES = {"queue": 3, "lock": 3}
"""One sequence may receive no message, or let no lease expire. The bare run has at least sixteen."""
CALLERS = re.compile(r"tenfold\.chaos\.selftest\.(scenarios\.|sequences\.|services\..*\.(journeys|\w*operations)$)")
NOT_CALLED = {
    "It sends no request to a shard.": "blob.presign",
    "It describes the nodes, so a fault may change its result.": "blob.locate",
    "`lock.renew` does its work with it.": "lock.Held.renew",
    "The object's `async with` block calls it.": "lock.LockWatch.start lock.LockWatch.stop",
    "It would delete the counts that are being checked.": "stream.Windowed.forget stream.CountWindowed.forget",
    "It sends only the requests with which a loop ends.": "stream.Windowed.close stream.CountWindowed.close",
}
"""The methods by reason."""


def public_methods(service):
    """Yield the full name, the class and the name of each method of a service and of the objects that it returns."""
    for label, owner in OWNERS.items():
        methods = dict(inspect.getmembers(owner, inspect.isfunction))
        for name, method in methods.items():
            is_alias = method.__name__ != name and methods.get(method.__name__) is method
            if label.partition(".")[0] == service and not name.startswith("_") and not is_alias:
                yield f"{label}.{name}", owner, name


def spy_on(method, full_name, called):
    @wraps(method)
    def spy(*arguments, **keywords):
        if CALLERS.match(sys._getframe(1).f_globals["__name__"]):
            called.add(full_name)
        return method(*arguments, **keywords)

    return spy


def test_the_bare_run_has_the_journeys_of_all_services():
    assert set(services_of(BARE_RUN["workload"].split(","))) == set(SERVICES)
    assert Options(nodes=BARE_RUN["nodes"]).keeps_data


@pytest.mark.parametrize("service", SERVICES)
def test_every_public_method_is_called_or_excluded_with_a_reason(service, monkeypatch):
    async def run_tables(journey):
        leaders = Leaders(asyncio.get_running_loop().time)
        side = Side(journey.client, is_twin=True, conditions=dice.Conditions(is_simulated=True), leaders=leaders)
        for table in load_tables([service]):
            shared = await table.prepare(side)
            for number in range(1, 1 + SEQUENCES.get(service, 1)):
                await run_every_operation(table, side, number, shared)

    called = set()
    methods = list(public_methods(service))
    for full_name, owner, name in methods:
        monkeypatch.setattr(owner, name, spy_on(getattr(owner, name), full_name, called))
    row = simulate(service, *(journey.function for journey in journeys_of(service)), run_tables).row
    assert row.result == "held", row.evidence
    reasoned = {name for names in NOT_CALLED.values() for name in names.split() if name.startswith(service)}
    missing = {full_name for full_name, _, _ in methods} - called
    assert missing == reasoned, (
        f"not called: {sorted(missing - reasoned)}; needlessly excluded: {sorted(reasoned - missing)}"
    )
