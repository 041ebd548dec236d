"""Stores a large container in the key-value store with one row per element, so that a change writes only its rows.

A container is a Redis hash, list, set or sorted set. A key of the key-value store is called a name here. For the Redis
key `jobs` in a database with the prefix `users/`, the store holds these names:

    users/jobs                 the head: the container's type and its id
    ~redis/{7}/<id>            the owner row: the name of the head. The hash tag puts all rows in the head's shard.
    ~redis/{7}/<id><element>   an element, by its list position or by the hash of its field or member

Invariant: rows are valid only while their head holds their id. A container is therefore replaced atomically, by writing
rows under a new id and then the head. Deleting the head deletes the container at once, whichever client does that. Its
rows are then orphans, which `OrphanSweeper` finds later so that they can be deleted.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from itertools import count, islice
from typing import NamedTuple, cast

from msgspec import msgpack
from xxhash import xxh3_128_digest

from tenfold.cluster.formats.key_ranges import prefix_end
from tenfold.cluster.pieces import Pieces
from tenfold.cluster.ports import ReadView
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.engines.cache.memory.assembly import assemble
from tenfold.node.engines.cache.memory.changes import FIRST_LIST_POSITION, ElementChanges
from tenfold.node.engines.cache.memory.values import MAGIC, TYPE_NAMES, Container
from tenfold.node.engines.kv.machine import decode

DATA = b"d"
"""The prefix of the records of keys in the state of the key-value store."""
ID_BYTES = 8
"""A container's id is its creation time in nanoseconds."""
POSITION_BYTES = 8
HEAD_START = MAGIC + msgpack.encode(["rows", None])[:-1]
"""Starts every head, so that other values need not be decoded to tell them apart."""
ORPHAN_GRACE_S = 600
"""Younger rows are never swept, because their head may not have been written yet."""
CONTAINERS_PER_SWEEP = 50

Row = tuple[bytes, bytes | None]
"""A name in the key-value store and its value, or None to delete it."""


class StoredValue(NamedTuple):
    """A record of the key-value store. `version` is the log index of its write, and `expires_ms` is 0 for never."""

    version: int
    expires_ms: int
    value: bytes

    def is_expired(self, shard_time_ms: int) -> bool:
        """Return whether the record has an expiry time, and the shard's clock has reached it."""
        return self.expires_ms != 0 and self.expires_ms <= shard_time_ms


def decode_record(record: bytes) -> StoredValue:
    """Decode a record as the key-value state machine stores it."""
    return StoredValue._make(decode(record))


@lru_cache(4096)
def shard_rows_prefix(shard: int, shard_count: int) -> bytes:
    """Return the prefix of all rows in a shard. It hashes to that shard, so key-value clients can read them too."""
    candidates = (b"~redis/{%d}/" % tag for tag in count())
    return next(prefix for prefix in candidates if shard_of(prefix, shard_count) == shard)


def scan_rows(view: ReadView, prefix: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name without `prefix` and the data of a container's rows from `start` on, except for its owner row."""
    for name, record in view.scan(DATA + prefix + (start or b"\0"), DATA + prefix_end(prefix)):
        _version, _expires_ms, data = decode(record)
        yield name[len(DATA) + len(prefix) :], data


class ContainerRows(ElementChanges):
    """The rows of a container that is in memory. Their names start with `prefix`, which ends with its id."""

    __slots__ = ("prefix",)

    def __init__(self, prefix: bytes, value: Container, first: int = FIRST_LIST_POSITION) -> None:
        super().__init__(value, first)
        self.prefix = prefix

    @classmethod
    def create(cls, shard_prefix: bytes, value: Container, now_ns: int) -> ContainerRows:
        """Give a container a new id. Nothing is written yet."""
        return cls(shard_prefix + now_ns.to_bytes(ID_BYTES), value)

    @classmethod
    def load(cls, view: ReadView, shard_prefix: bytes, type_name: str, container_id: bytes) -> Pieces[ContainerRows]:
        """Read a container from its rows. The result holds it in `value`, which is empty if there are no rows.

        `shard_prefix` is the result of `shard_rows_prefix`. `type_name` and `container_id` come from the head.
        """
        prefix = shard_prefix + container_id
        value, positions = yield from assemble(type_name, partial(scan_rows, view, prefix))
        rows = cls(prefix, cast(Container, value), positions.start)
        if positions.stop > rows.last:
            # The positions have a gap: the log rejected some rows and accepted later ones. Store it again in full.
            rows.mark_all_changed()
        return rows

    @property
    def head(self) -> bytes:
        """The value to store under the container's own name."""
        return MAGIC + msgpack.encode(["rows", [TYPE_NAMES[type(self.value)], self.prefix[-ID_BYTES:]]])

    def all_rows(self, head_name: bytes) -> Iterator[Row]:
        """Yield the owner row and the row of every element."""
        yield self.prefix, head_name
        for identifier, element in self.all_elements():
            yield self._row_name(identifier), msgpack.encode(element)

    def take_changed_rows(self) -> Iterator[Row]:
        """Yield the rows that have changed since the last call, and forget those changes. Needs `has_few_changes`."""
        for identifier, element in self.take_changes():
            yield self._row_name(identifier), (None if element is None else msgpack.encode(element))

    def _row_name(self, identifier: int | bytes) -> bytes:
        """Return the name of an element's row. List positions keep their order, and other identifiers are hashed."""
        if isinstance(identifier, int):
            return self.prefix + identifier.to_bytes(POSITION_BYTES)
        return self.prefix + xxh3_128_digest(identifier)


class OrphanSweeper:
    """Walks over the containers of a shard, a few at a time, to find rows whose id no head names.

    `is_in_use` says whether the leader may still write the head for the rows with a prefix. It protects them if the
    Unix time, `clock`, jumps past their grace period.
    """

    def __init__(
        self, view: ReadView, shard_prefix: bytes, clock: Callable[[], int], is_in_use: Callable[[bytes], bool]
    ) -> None:
        self._clock = clock
        self._is_in_use = is_in_use
        self._view = view
        self._shard_prefix = shard_prefix
        self._position = shard_prefix
        """The name from which the next call of `find_orphans` continues."""

    def find_orphans(self, rows_max: int) -> list[bytes] | None:
        """Return the names of some orphaned rows, which may be none. Returns None at the end of a pass.

        They are at most `rows_max` rows of one container. A call examines up to `CONTAINERS_PER_SWEEP` containers, and
        the next call continues from there.
        """
        end = DATA + prefix_end(self._shard_prefix)
        for _ in range(CONTAINERS_PER_SWEEP):
            first_row = next(self._view.scan(DATA + self._position, end), None)
            if first_row is None:
                self._position = self._shard_prefix
                return None
            stored_name, record = first_row
            name = stored_name.removeprefix(DATA)
            prefix = name[: len(self._shard_prefix) + ID_BYTES]
            is_owner_row = name == prefix
            head_name = decode_record(record).value if is_owner_row else None
            if self._is_orphaned(prefix[-ID_BYTES:], head_name) and not self._is_in_use(prefix):
                records = self._view.scan(DATA + prefix, DATA + prefix_end(prefix))
                return [record_name.removeprefix(DATA) for record_name, _ in islice(records, rows_max)]
            self._position = prefix_end(prefix)
        return []

    def _is_orphaned(self, container_id: bytes, head_name: bytes | None) -> bool:
        """Return whether a container's rows are older than ORPHAN_GRACE_S and no head holds their id.

        `head_name` is the value of the container's owner row, or None if that row is already gone.
        """
        age_ms = self._clock() - int.from_bytes(container_id) // 1_000_000
        if age_ms < ORPHAN_GRACE_S * 1000:
            return False
        head = None if head_name is None else self._view.get(DATA + head_name)
        # The id is the last field of an encoded head (see `ContainerRows.head`).
        return head is None or not decode_record(head).value.endswith(container_id)
