"""A container of a service that the cluster serves starts nothing, and returns the cluster's address.

A suite creates an object such as `RedisContainer("redis:7")`, starts it, and asks for its host and port. The adapter
recognises the image, and mixes `_StandIn` into that one object's class. The library's own methods, which build URLs
and clients, then get the cluster's address. A container of any other image is left to Docker.
"""

from __future__ import annotations

from functools import wraps
from types import MappingProxyType
from typing import Any

import pytest

from .context import HOST, Context, Patches

PROTOCOLS = MappingProxyType(
    {
        **dict.fromkeys(("dynamodb-local", "localstack", "minio"), "aws"),
        **dict.fromkeys(("cp-kafka", "kafka", "redpanda"), "kafka"),
        **dict.fromkeys(("postgres", "postgresql"), "postgres"),
        **dict.fromkeys(("redis", "valkey"), "redis"),
        **dict.fromkeys(("mongo", "mongodb"), "mongodb"),
        **{name: name for name in ("cassandra", "elasticsearch", "memcached", "zookeeper")},
        "neo4j": "bolt",
    }
)
"""By the name of the image, without its registry and its tag."""
DATABASE = "tenfold"
DATABASE_ATTRIBUTES = ("dbname", "POSTGRES_DB")
"""Those of a Postgres container in versions 4 and 3."""
INIT_SCRIPTS = "/docker-entrypoint-initdb.d"


class _NoDocker:
    """Replaces Docker's client and container objects, so that any use of them fails with an explanation."""

    def __init__(self, *_: object, **__: object) -> None:
        pass

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"Tenfold stands in for this container, so Docker's `{name}` is not available")


class _StandIn:
    """Replaces the methods of a container's class that need Docker."""

    tenfold_protocol: str
    tenfold_port: int

    def start(self, *_: object, **__: object) -> Any:
        # Docker would run these scripts. Skipping them silently would leave the tests without their tables.
        if INIT_SCRIPTS in str(vars(self).get("volumes")):
            raise RuntimeError(f"Tenfold stands in for this container; run the scripts of {INIT_SCRIPTS} with --setup")
        if self.tenfold_protocol == "postgres":
            vars(self).update({name: DATABASE for name in DATABASE_ATTRIBUTES if hasattr(self, name)})
        if self.tenfold_protocol == "mongodb":  # It is the only protocol that refuses a made-up login.
            vars(self)["get_connection_url"] = lambda: f"mongodb://{HOST}:{self.tenfold_port}"
        vars(self)["_container"] = _NoDocker()  # This shows that it has started.
        return self

    def stop(self, *_: object, **__: object) -> None:
        pass

    def get_container_host_ip(self) -> str:
        return HOST

    def get_exposed_port(self, port: object) -> int:
        return self.tenfold_port


def _bare_name(image: str) -> str:
    """Return `redis` for an image such as `docker.io/library/redis:7@sha256:0a1b`."""
    without_digest = image.partition("@")[0]
    without_registry = without_digest.rpartition("/")[2]
    return without_registry.partition(":")[0]


def _patch_containers(module: Any, context: Context) -> None:
    """Wrap the constructor of the base class of all containers."""
    initialize = module.DockerContainer.__init__

    @wraps(initialize)
    def initialize_stand_in(container: Any, image: Any, *arguments: Any, **keywords: Any) -> None:
        protocol = PROTOCOLS.get(_bare_name(str(image)))
        if protocol is None or protocol not in context.cluster.ports:
            initialize(container, image, *arguments, **keywords)
            return
        context.in_use.add("testcontainers")
        container.__class__ = type(type(container).__name__, (_StandIn, type(container)), {})
        container.tenfold_protocol, container.tenfold_port = protocol, context.cluster.ports[protocol]
        with pytest.MonkeyPatch.context() as patch:  # The constructor would connect to Docker.
            patch.setattr(module, "DockerClient", _NoDocker)
            initialize(container, image, *arguments, **keywords)

    module.DockerContainer.__init__ = initialize_stand_in


def _patch_waiting(module: Any, _context: Context) -> None:
    """Skip the wait for a line in a container's log. A stand-in has no log, and is ready at once."""
    wait_for_logs = module.wait_for_logs

    @wraps(wait_for_logs)
    def wait_unless_stand_in(container: Any, *arguments: Any, **keywords: Any) -> Any:
        return 0.0 if isinstance(container, _StandIn) else wait_for_logs(container, *arguments, **keywords)

    module.wait_for_logs = wait_unless_stand_in


PATCHES: Patches = MappingProxyType(
    {"testcontainers.core.container": _patch_containers, "testcontainers.core.waiting_utils": _patch_waiting}
)
