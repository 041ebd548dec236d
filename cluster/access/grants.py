"""A grant gives a right on the names of a service that start with a prefix. Its text is `RIGHT:SERVICE[:PREFIX]`.

Each protocol's `protocol.json` has the right of each of its operations. In summary:

    service    read                         write                        admin
    kv         get, scan, watch             put, delete
    lock       inspect, watch               acquire, release, fence      force a release
    queue      describe, peek               send, publish, receive, ack  create, configure, purge, redrive, subscribe
    stream     fetch, join a group, commit  produce                      create, configure, delete
    blob       get, list                    put, copy, delete            create, configure and delete a bucket
    cache      reading commands, subscribe  other commands, publish      CLIENT LIST, CLIENT KILL, CONFIG, FUNCTION
    items      get, query, scan, streams    put, update, delete          create, change and delete a table
    search     get, search                  index, update, delete        mappings, settings, aliases, delete an index
    graph      queries that only read       queries that write           indexes, constraints, DROP DATABASE
    mongodb    find, aggregate, list        insert, update, delete       collections, views, indexes, databases
    zookeeper  read, list, watch            create, set, delete          setACL
    cassandra  SELECT, DESCRIBE             INSERT, UPDATE, DELETE       CREATE, ALTER, DROP, TRUNCATE
    edge       status, metrics              purge                        read and change the configuration
"""

import re
from collections.abc import Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import NamedTuple

from tenfold.cluster.errors import invalid
from tenfold.cluster.protocols import CATALOGUES, PROTOCOLS
from tenfold.cluster.service_specs import SERVICE_SPECS, STORE_NAMES

ALL_SERVICES = "all"
SERVICE_OF_PROTOCOL: Mapping[str, str] = MappingProxyType(
    {name: catalogue.service for name, catalogue in CATALOGUES.items() if catalogue.service}
)
"""A protocol and the native client reach the same data, so they share their grants."""
_NATIVE_STORES = [name for name in sorted(STORE_NAMES) if not SERVICE_SPECS[name].is_internal]
SERVICES = tuple(dict.fromkeys(("kv", "lock", *SERVICE_OF_PROTOCOL.values(), *_NATIVE_STORES)))
CASELESS_SERVICES = tuple(name for name, spec in SERVICE_SPECS.items() if spec.is_caseless)
PREFIX_BYTES_MAX = 1024
QUOTED_CHARS_MAX = 100
CREDENTIAL_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
"""Such a name needs no escaping in a URL, a token, an AWS signature or a SCRAM message."""
RESERVED_NAMES = re.compile(r"default|tenfold(-.*)?")
"""The owner's user names, and the principals of nodes and tools."""


class Right(IntEnum):
    """What a credential may do. Each right includes the lower ones."""

    READ = 1
    WRITE = 2
    ADMIN = 3

    @property
    def label(self) -> str:
        return self.name.lower()


class Grant(NamedTuple):
    """A right on all names of `service` that start with `prefix`."""

    right: Right
    service: str
    prefix: str = ""

    def __str__(self) -> str:
        return f"{self.right.label}:{self.service}" + (f":{self.prefix}" if self.prefix else "")

    def applies_to(self, right: Right, service: str) -> bool:
        """Return whether it gives `right` on some names of `service`."""
        return self.right >= right and self.service in (service, ALL_SERVICES)


CLUSTER_ADMIN = Grant(Right.ADMIN, ALL_SERVICES)
"""The only grant that allows operations on the cluster itself, such as injecting faults."""


def right_for(protocol: str, operation: str) -> Right | None:
    """Return the right that an operation needs on its resources, or None if its protocol does not declare it."""
    catalogue = CATALOGUES[protocol]
    entry = catalogue.operations.get(operation)
    if entry is None:
        return None
    if not entry.is_write or operation in catalogue.lower_rights.get("read", ()):
        return Right.READ
    return Right.WRITE if entry.is_data or operation in catalogue.lower_rights.get("write", ()) else Right.ADMIN


def is_credential_name(name: str) -> bool:
    """Return whether a credential can have this name."""
    return bool(CREDENTIAL_NAME.fullmatch(name)) and not RESERVED_NAMES.fullmatch(name)


def check_credential_name(name: str) -> None:
    """Raise InvalidArgument unless a credential can have this name."""
    if RESERVED_NAMES.fullmatch(name):
        raise invalid("name", f"{_quote(name)} is reserved for the cluster itself; choose another name")
    if not is_credential_name(name):
        raise invalid("name", f"{_quote(name)} must be 1 to 64 letters, digits, '_', '-' or '.', with no sign first")


def parse_grant(text: str) -> Grant:
    """Parse `RIGHT:SERVICE[:PREFIX]`. A protocol's name stands for its service. Raises InvalidArgument."""
    right_name, _, scope = text.partition(":")
    service_name, _, prefix = scope.partition(":")
    service = SERVICE_OF_PROTOCOL.get(service_name.lower(), service_name.lower())
    if right_name.upper() not in Right.__members__:
        raise invalid("grants", f"{_quote(text)} must be RIGHT:SERVICE[:PREFIX], with the right read, write or admin")
    for name, protocol in PROTOCOLS.items():
        if protocol.grant_advice and service in (name, *protocol.serves):
            raise invalid("grants", protocol.grant_advice)
    if service not in (*SERVICES, ALL_SERVICES):
        choices = ", ".join(dict.fromkeys((*SERVICES, *SERVICE_OF_PROTOCOL, ALL_SERVICES)))
        raise invalid("grants", f"{_quote(service_name)} is not a service; choose from {choices}")
    if not prefix.isprintable() or len(prefix.encode()) > PREFIX_BYTES_MAX:
        raise invalid("grants", f"a prefix must be printable text of at most {PREFIX_BYTES_MAX} bytes")
    if prefix.endswith("*"):
        raise invalid("grants", f"{_quote(prefix)} is a prefix, not a pattern; leave out the *")
    return Grant(Right[right_name.upper()], service, prefix)


def _quote(text: str) -> str:
    """Return the start of invalid input in quotes, for an error message."""
    return repr(text[:QUOTED_CHARS_MAX])
