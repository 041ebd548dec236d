"""The tables use the whole API of their services. This is observed on a real node, and not declared."""

import asyncio
import inspect
from annotationlib import Format

import pytest

from tenfold import LocalCluster
from tenfold.chaos.selftest.sequences import dice
from tenfold.chaos.selftest.sequences.table import Side
from tenfold.chaos.selftest.service import load_tables
from tenfold.chaos.selftest.services.cache.redis_commands import draw_command
from tenfold.client.cache.connection import Connection
from tenfold.client.clusters import create_client
from tenfold.client.lock.arguments import LockOptions
from tenfold.node.engines.cache.commands.table import PUBLIC
from tests.chaos.selftest.sequences.operations import CLASSES, NO_SETTINGS, public_methods, run_every_operation

pytestmark = pytest.mark.long

SERVER_COMMANDS_THAT_WRITE = {"FLUSHDB", "FLUSHALL", "EXEC", "EVAL", "EVALSHA", "FUNCTION", "FCALL", "CACHE"}
SEQUENCES = 4


def required_names(service):
    names = set()
    for name, method in public_methods(service).items():
        parameters = inspect.signature(method, annotation_format=Format.FORWARDREF).parameters.keys() - NO_SETTINGS
        names |= {name, *(f"{name}.{parameter}" for parameter in parameters)}
    if service == "lock":
        names |= {f"LockOptions.{field}" for field in LockOptions._fields}
    if service == "cache":
        names |= {command.name for command in PUBLIC.values() if command.write} | SERVER_COMMANDS_THAT_WRITE
    return names


def spy_on(method, used):
    signature = inspect.signature(method, annotation_format=Format.FORWARDREF)

    def spy(*arguments, **keywords):
        passed = signature.bind(*arguments, **keywords).arguments
        used.update([method.__name__], (f"{method.__name__}.{name}" for name in passed))
        used.update(command[0].decode() for command in passed.get("commands", ()))
        used.update(f"LockOptions.{name}" for name in LockOptions._fields if getattr(passed.get("how"), name, None))
        return method(*arguments, **keywords)

    return spy


async def used_names(service, client, variables, monkeypatch):
    used = set()
    side = Side(client, is_twin=True, conditions=dice.Conditions(), variables=variables)
    with monkeypatch.context() as patch:
        patch.setattr(dice, "OPTION_SHARES", [0.9])
        patch.setattr(dice, "FAVOURITE_SHARE", 0)
        patch.setattr(Connection, "execute", spy_on(Connection.execute, used))
        for name, method in public_methods(service).items():
            patch.setattr(CLASSES[service][0], name, spy_on(method, used))
        for table in load_tables([service]):
            shared = await table.prepare(side)
            await asyncio.gather(
                *(run_every_operation(table, side, number, shared) for number in range(1, SEQUENCES + 1))
            )
    return used


def exclusions_for(name):
    method, _, parameter = name.partition(".")
    return {name, method, f"*.{parameter}"}


async def test_every_method_setting_and_writing_command_is_in_a_table_or_excluded_with_a_reason(tmp_path, monkeypatch):
    drawn = {draw_command(dice.Dice(str(seed), dice.Conditions())).split()[0] for seed in range(5000)}
    problems = []
    async with LocalCluster(1, shards=2, dir=tmp_path / "c") as cluster, create_client(cluster) as client:
        for service in CLASSES:
            reasons = {names: why for table in load_tables([service]) for names, why in table.excluded.items()}
            excluded = {name for names, why in reasons.items() if why for name in names.split()}
            required = required_names(service)
            unused = required - drawn - await used_names(service, client, cluster.env(), monkeypatch)
            problems += [f"{service} lacks {name}" for name in unused if not excluded & exclusions_for(name)]
            problems += [f"{service} has no {name}" for name in excluded.difference(*map(exclusions_for, required))]
    assert not problems, "\n".join(sorted(problems))
