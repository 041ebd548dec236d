"""The logged calls of a sequence run as a program, and store what the sequence stored."""

import ast

import pytest

from tenfold import LocalCluster
from tenfold.chaos.selftest.sequences import python_source
from tenfold.chaos.selftest.sequences.dice import Conditions, Dice
from tenfold.chaos.selftest.sequences.replies import to_json
from tenfold.chaos.selftest.sequences.table import Role, Side, reply_of
from tenfold.chaos.selftest.service import load_tables
from tenfold.client.clusters import create_client

pytestmark = pytest.mark.long

NEEDS_EDITING = {
    *("upload_file", "download_file", "load", "replay"),  # files and functions
    *("begin_upload", "upload_part", "complete_upload", "abort_upload"),  # ids that the cluster has chosen
    *("compare_and_set", "compare_and_delete", "renew_token", "release_token", "use_fence", "commit"),
}


async def log_every_operation(objects):
    dice = Dice("1", Conditions())
    operations = objects.operations()
    roles = [Role.FILLS, Role.DRAINS, Role.FILLS, Role.READS, Role.CHANGES]
    by_weight = sorted(operations.values(), key=lambda entry: -entry.weight)
    ordered = [entry for role in roles for entry in by_weight if entry.role is role and entry.name not in NEEDS_EDITING]
    for entry in [*map(operations.get, objects.opening), *ordered]:
        arguments = dice.arguments(entry.arguments)
        if objects.name == "blob":
            arguments.pop("version", None)
        await reply_of(getattr(objects, entry.name)(**arguments))
    objects.calls.end_step(keeps_calls=True)
    program = objects.calls.program()
    return "\n".join([*program.set_up, *program.calls[0]])


async def test_the_program_of_each_service_runs(tmp_path, monkeypatch):
    monkeypatch.setattr(python_source, "LITERAL_BYTES_MAX", 1 << 30)
    async with LocalCluster(1, shards=1, dir=tmp_path / "c") as cluster, create_client(cluster) as client:
        monkeypatch.setenv("REDIS_URL", cluster.env()["REDIS_URL"])
        side = Side(client, is_twin=False, conditions=Conditions())
        for service in ("kv", "lock", "queue", "stream", "blob", "cache"):
            table = load_tables([service])[0]
            original, copy = table(side, 2), table(side, 8)
            source = (await log_every_operation(original)).replace(original.prefix, copy.prefix)
            (tmp_path / service).write_text(source)
            code = compile(source, tmp_path / service, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            await eval(code, {"client": client})
            if service in ("queue", "cache"):  # The contents of the others depend on what the table remembers.
                expected, stored = [str(to_json(await one.contents(), table.normalisers)) for one in (original, copy)]
                assert stored == expected.replace(original.prefix, copy.prefix)
            await original.close()
            await copy.close()
