"""Every service has the same parts, in folders of its name."""

import pytest

from tenfold.cluster import extensions
from tenfold.cluster.extensions import Part

INTERNAL_ENGINES = frozenset({"access", "database", "reset", "two_phase_commit"})
"""These serve other engines, and hold no data of programs."""

PROTOCOL_ENGINES = frozenset({"fanout", "mongodb", "zookeeper"})
"""Only a protocol uses these, so they have no native client and no commands."""

DRIVER_ENGINES = frozenset({"graph", "postgres"})
"""Their clients are the drivers of Neo4j and Postgres."""

OTHER_NAMES = {"postgres": "sql"}
"""The command group and the workload of an engine, where they are not named like it."""

CORE_CHECKS = extensions.ROOT / "chaos/selftest/services"


def missing_parts(engine):
    names_by_part = {
        "client": {*extensions.folders(Part.CLIENT), *(OTHER_NAMES.get(name, name) for name in DRIVER_ENGINES)},
        "commands": extensions.folders(Part.COMMANDS),
        "workload": {path.name for path in (*CORE_CHECKS.iterdir(), *extensions.extension_paths("checks/*"))},
    }
    return [part for part, names in names_by_part.items() if OTHER_NAMES.get(engine, engine) not in names]


def checked_engines():
    """Return the engines of services, except those of extensions that have no checks yet, as in the tutorial."""
    manifests = extensions.manifests().values()
    unchecked = {
        manifest.engine or manifest.name for manifest in manifests if not (manifest.folder / "checks").exists()
    }
    return sorted(extensions.folders(Part.ENGINE).keys() - INTERNAL_ENGINES - PROTOCOL_ENGINES - unchecked)


@pytest.mark.parametrize("engine", checked_engines())
def test_a_service_has_a_client_commands_and_a_workload(engine):
    assert missing_parts(engine) == []


def test_a_missing_part_is_reported():
    assert missing_parts("database") == ["client", "commands", "workload"]
