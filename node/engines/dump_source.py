"""What the module `dump.py` of an engine or a protocol reads from, and how it makes values plain.

Such a module defines `async def dump(source: DumpSource) -> AsyncIterator[Record]`. See docs/internals/backup.md.
"""

import math
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from decimal import Decimal
from hashlib import md5
from typing import Any

from tenfold.client.dump import JSON, Contract
from tenfold.cluster.errors import TenfoldError, invalid
from tenfold.cluster.limits import KIB, MIB
from tenfold.node.engines.background import local_sql
from tenfold.node.engines.holdings import LEASE_MS_MAX
from tenfold.node.engines.host import EngineHost
from tenfold.node.replication.replica import Replica

RECORDS_MAX = 100_000
RECORD_BYTES_MAX = 12 * MIB
"""The limit for all encoded records of a node, which must fit in one reply."""
STORED_BYTES_MAX = 64 * MIB
"""The limit for the stored rows of one scan. It is higher, because a large body shrinks to its digest."""
TEXT_BYTES_MAX = 32 * KIB
EXACT_INTEGER_MAX = 10**40


class StoredElsewhere(Exception):
    """A service that replicates by itself must be read on another node, such as that of the Postgres primary."""


@dataclass
class DumpSource:
    """This node's share of the cluster's data."""

    host: EngineHost
    replicas: list[Replica]
    """The data shards that this node leads."""
    reported_key_prefixes: list[bytes] = field(default_factory=list)
    """The parts of the key-value store that a protocol has reported as its own data. Protocols are read first."""
    with_generated: bool = False
    """Whether records keep the ids and times that the server has chosen."""

    def select(self, statement: str) -> list[Any]:
        """Return the rows of a query from the databases of all `replicas`."""
        with ExitStack() as stack:
            databases = filter(None, map(local_sql, self.replicas))
            return read_bounded(row for sql in databases for row in stack.enter_context(closing(sql(statement))))

    def contract_until(self, expiry_s: float | None) -> Contract:
        """Return the contract of a table's row that expires at this Unix time, if ever."""
        expires_soon = expiry_s and expiry_s * 1000 <= self.host.node.ports.clock.wall_ms() + LEASE_MS_MAX
        return Contract.EPHEMERAL if expires_soon else Contract.EXACT


def read_bounded[Row: Sequence[object]](rows: Iterable[Row]) -> list[Row]:
    """Read a scan to its end, since it cannot outlast an `await`. Raises InvalidArgument as soon as it is too long."""
    collected = []
    size = 0
    for row in rows:
        collected.append(row)
        size += stored_bytes(row)
        if len(collected) > RECORDS_MAX or size > STORED_BYTES_MAX:
            raise too_much_data()
    return collected


def stored_bytes(row: Sequence[object]) -> int:
    """Estimate the size of a row from its strings."""
    return sum(len(column) for column in row if isinstance(column, bytes | str))


def too_much_data() -> TenfoldError:
    """Return the error for a node that exceeds a limit."""
    limits = f"{RECORDS_MAX:,} records, {RECORD_BYTES_MAX // MIB} MiB as JSON and {STORED_BYTES_MAX // MIB} MiB stored"
    return invalid("dump", f"too much data, at most {limits} on a node")


def key_text(*parts: object) -> str:
    """Return a readable key from the values of its columns."""
    return ", ".join(part.decode(errors="backslashreplace") if isinstance(part, bytes) else str(part) for part in parts)


def with_details(body: JSON, **details: object) -> JSON:
    """Return a body alone, or as the field "body" beside the details that are not empty."""
    present = {name: plain(detail) for name, detail in details.items() if detail}
    return {"body": body, **present} if present else body


def plain(value: object) -> JSON:
    """Convert a value to JSON data. A set becomes a sorted list, and a value of an unknown type its text."""
    match value:
        case None | bool():
            return value
        case int():
            return int(value)
        case float():
            return value if math.isfinite(value) else str(value)
        case Decimal():
            return _plain_decimal(value)
        case bytes():
            return _text_or_digest(value)
        case Mapping():
            return {key_text(name): plain(member) for name, member in value.items()}
        case set():
            return [plain(member) for member in sorted(value)]
        case list() | tuple() | deque():
            return [plain(element) for element in value]
    return _text_or_digest(str(value).encode(errors="backslashreplace"))


def _plain_decimal(number: Decimal) -> JSON:
    """Return an int or a float if that loses no digit, and otherwise the text."""
    if not number.is_finite():
        return str(number)
    if number == number.to_integral_value() and abs(number) < EXACT_INTEGER_MAX:
        return int(number)
    return float(number) if Decimal(repr(float(number))) == number else str(number)


def _text_or_digest(body: bytes) -> JSON:
    if len(body) <= TEXT_BYTES_MAX and b"\0" not in body:
        try:
            return body.decode()
        except UnicodeDecodeError:
            pass
    return {"size": len(body), "digest": md5(body, usedforsecurity=False).hexdigest()}
