"""Recognise the parts of a suite that no adapter can lead to the cluster."""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Iterator

from ..messages import Cluster
from ..stacks import DRIVERS
from .context import LOOPBACK_NAMES

FAKES = {"fakeredis": "REDIS_URL", "mongomock": "MONGODB_URI", "pytest_postgresql": "DATABASE_URL"}
"""Libraries that bring a server of their own, and the variable to use instead."""
SERVED_CONTAINERS = (
    *("cassandra", "elasticsearch", "kafka", "localstack", "memcached", "minio", "mongodb", "neo4j", "postgres"),
    *("redis", "valkey", "core", "community", "compose", "generic"),
)
"""The modules of testcontainers whose service the cluster serves, and those that are about no service."""
NATIVE_CLIENTS = {"confluent_kafka": "kafka", "pylibmc": "memcached"}
"""Libraries that connect in C, where no adapter sees it, and their protocols."""
NAMED_PORTS_MAX = 8


def describe_tried_ports(ports: Collection[int]) -> str:
    """Return the advice for a suite that has connected to these ports instead of the cluster, or "" for none."""
    if not ports:
        return ""
    named = sorted(ports)[:NAMED_PORTS_MAX]
    return (
        f"the cluster does not serve these loopback ports, which were tried: {', '.join(map(str, named))}; "
        f"serve each with --tenfold-port=PROTOCOL={named[0]}, where PROTOCOL is postgres, redis or another"
    )


def about_imports(cluster: Cluster) -> Iterator[str]:
    """Yield a sentence for each imported library or setting that keeps requests from the cluster."""
    modules = sys.modules
    for library, protocol in NATIVE_CLIENTS.items():
        if library in modules and (port := cluster.standard_ports[protocol]) not in cluster.own_ports:
            yield (
                f"{library} connects in C, so a fixed address such as localhost:{port} reaches the cluster only with "
                "--tenfold-isolate or --tenfold-standard-ports"
            )
    if "postgres" not in cluster.ports and any(driver in modules for driver in DRIVERS["postgres"]):
        yield "the cluster has no Postgres; install its server programs, and check them with `tenfold doctor`"
    for library, variable in FAKES.items():
        if library in modules:
            yield f"what the tests send to {library} gets no faults; connect to {variable} instead"
    if "moto.server" in modules or os.environ.get("TEST_SERVER_MODE", "").lower() == "true":
        yield "what the tests send to moto's server gets no faults; use its decorators, or pass --aws-fallback"
    if "moto.core.models" in modules and "moto.core.botocore_stubber" not in modules:
        yield "moto before version 4 cannot answer the services that Tenfold lacks; upgrade it"
    if "testcontainers" in modules:
        yield from _about_containers()
    if "django.conf" in modules and modules["django.conf"].settings.configured:
        yield from _about_django(modules["django.conf"].settings.DATABASES)


def _about_containers() -> Iterator[str]:
    names = (name.replace(".community.", ".").split(".") for name in list(sys.modules))
    services = {parts[1] for parts in names if parts[0] == "testcontainers" and len(parts) > 1}
    for service in sorted(services.difference(SERVED_CONTAINERS)):
        yield f"testcontainers.{service} still needs Docker, and its requests get no faults"


def _about_django(databases: dict[str, dict[str, object]]) -> Iterator[str]:
    for alias, database in databases.items():
        engine, host = str(database.get("ENGINE")), str(database.get("HOST") or "")
        if engine.endswith(("sqlite3", "mysql", "oracle")):
            yield f"Django's database `{alias}` gets no faults; give it the ENGINE django.db.backends.postgresql"
        elif host not in LOOPBACK_NAMES and not host.startswith("/"):
            yield f"Django's database `{alias}` is on the host {host}, not in the cluster; leave its HOST empty"
