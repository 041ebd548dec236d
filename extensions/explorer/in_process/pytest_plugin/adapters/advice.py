"""Recognise the parts of a suite that no adapter can lead to the cluster, and say what to change.

A suite that uses fakeredis, for example, passes without sending a request, and its author would not learn why nothing
was explored. The advice rests on which modules are imported. It is only text, and affects no verdict.
"""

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
    has_postgres_driver = any(driver in modules for driver in DRIVERS["postgres"])
    if has_postgres_driver and "postgres" not in cluster.ports:
        yield "the cluster has no Postgres; install its server programs, and check them with `tenfold doctor`"
    for library, variable in FAKES.items():
        if library in modules:
            yield f"what the tests send to {library} gets no faults; connect to {variable} instead"
    if "moto.server" in modules or os.environ.get("TEST_SERVER_MODE", "").lower() == "true":
        yield "what the tests send to moto's server gets no faults; use its decorators, or pass --aws-fallback"
    has_old_moto = "moto.core.models" in modules and "moto.core.botocore_stubber" not in modules
    if has_old_moto:
        yield "moto before version 4 cannot answer the services that Tenfold lacks; upgrade it"
    if "testcontainers" in modules:
        yield from _about_containers()
    if "django.conf" in modules and modules["django.conf"].settings.configured:
        yield from _about_django(modules["django.conf"].settings.DATABASES)


def _about_containers() -> Iterator[str]:
    services = set()
    for module in list(sys.modules):  # such as `testcontainers.mysql` or `testcontainers.community.mysql`
        package, *parts = module.replace(".community.", ".").split(".")
        if package == "testcontainers" and parts:
            services.add(parts[0])
    for service in sorted(services.difference(SERVED_CONTAINERS)):
        yield f"testcontainers.{service} still needs Docker, and its requests get no faults"


def _about_django(databases: dict[str, dict[str, object]]) -> Iterator[str]:
    for alias, database in databases.items():
        engine, host = str(database.get("ENGINE")), str(database.get("HOST") or "")
        if engine.endswith("sqlite3"):
            yield f"Django's database `{alias}` is in SQLite, and gets no faults; run `tenfold pytest --postgres`"
        elif engine.endswith(("mysql", "oracle")):
            yield f"Django's database `{alias}` gets no faults; give it the ENGINE django.db.backends.postgresql"
        elif host not in LOOPBACK_NAMES and not host.startswith("/"):  # A path is that of a Unix socket.
            yield f"Django's database `{alias}` is on the host {host}, not in the cluster; leave its HOST empty"
