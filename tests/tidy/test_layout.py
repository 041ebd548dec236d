"""Every service has the same parts, in folders of its name."""

import re

import pytest

from tests.tidy import tree

INTERNAL_ENGINES = frozenset({"access", "database", "reset", "two_phase_commit"})
"""These serve other engines, and hold no data of programs."""

PROTOCOL_ENGINES = frozenset({"fanout", "mongodb", "zookeeper"})
"""Only a protocol uses these, so they have no native client and no commands."""

OTHER_NAMES = {"postgres": "sql"}
"""The command group and the workload of an engine, where they are not named like it."""


def engines():
    names = set(re.findall(r"^node/engines/(\w+)/", "\n".join(tree.files()), re.MULTILINE))
    return sorted(names - INTERNAL_ENGINES - PROTOCOL_ENGINES)


def missing_parts(engine, paths):
    name = OTHER_NAMES.get(engine, engine)
    folders = [f"client/cli/commands/{name}/", f"chaos/selftest/services/{name}/"]
    if engine not in ("graph", "postgres"):  # their clients are the drivers of Neo4j and Postgres
        folders.append(f"client/{name}/")
    return [folder for folder in folders if not any(path.startswith(folder) for path in paths)]


@pytest.mark.parametrize("engine", engines())
def test_a_service_has_a_client_commands_and_a_workload(engine):
    assert missing_parts(engine, tree.files()) == []


def test_a_missing_part_is_reported():
    paths = ["client/kv/__init__.py", "chaos/selftest/services/kv/workload.py"]
    assert missing_parts("kv", paths) == ["client/cli/commands/kv/"]
