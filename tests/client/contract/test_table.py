"""The table covers every public method, and both clients offer the same ones with the same parameters."""

import inspect
from operator import attrgetter

from tests.client.contract.table import EXCLUDED, LOW_LEVEL, ROWS, SERVICES


def public_methods(client):
    """Return the names of the services' methods. A deprecated alias counts as the method that it stands for."""
    names = set()
    for service in SERVICES:
        methods = dict(inspect.getmembers(type(getattr(client, service)), callable))
        for name, method in methods.items():
            is_alias = method.__name__ != name and methods.get(method.__name__) is method
            if not name.startswith("_") and not is_alias:
                names.add(f"{service}.{name}")
    return names


def excluded(*reasons):
    return {
        f"{service}.{name}"
        for reason in reasons
        for service, names in EXCLUDED[reason].items()
        for name in names.split()
    }


async def test_every_public_method_has_a_row_or_a_reason(world):
    program = await world.program()
    covered = {row.method for row in ROWS}
    assert not covered & excluded(*EXCLUDED)
    expected = covered | excluded(*EXCLUDED)
    assert public_methods(program.client) == (expected - excluded(LOW_LEVEL) if program.is_blocking else expected)


async def test_every_row_takes_a_deadline_and_the_parameters_of_the_async_method(world):
    program = await world.program()
    for row in ROWS:
        offered, original = (
            set(inspect.signature(attrgetter(row.method)(client)).parameters)
            for client in (program.client, world.admin)
        )
        assert offered >= original | {"deadline_s"}, row.method
