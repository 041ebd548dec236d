"""The types of Redis values, and how a whole value is serialized.

A string is `bytes`, a hash a `dict` or `ExpiringHash`, a list a `deque` and a set a `set`. Sorted sets and streams have
classes. Every value but a string is called a container.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Any

from msgspec import MsgspecError, convert, msgpack

from tenfold.node.engines.cache.memory.expiring_hash import ExpiringHash
from tenfold.node.engines.cache.memory.sorted_chunks import SortedChunks
from tenfold.node.engines.cache.memory.stream import FIRST_ID, Record, Stream, StreamCounters, StreamId
from tenfold.node.engines.cache.set_order import in_order

MAGIC = b"\0resp\0"
"""Starts every serialized value that is not a plain string."""


def sort_by_score(members: list[bytes], scores: dict[bytes, float]) -> list[bytes]:
    """Sort members in place by score, then by bytes, and return the same list."""
    # Two stable sorts are faster than one sort of (score, member) pairs.
    has_ties = len(set(scores.values())) < len(scores)
    if has_ties:
        members.sort()
    members.sort(key=scores.__getitem__)
    return members


class SortedSet(dict[bytes, float]):
    """Scores by member. `order` holds the (score, member) pairs in ascending order."""

    def __init__(self, scores: Mapping[bytes, float] | Iterable[tuple[bytes, float]] = ()) -> None:
        super().__init__(scores)
        self.order: SortedChunks[tuple[float, bytes]]
        if isinstance(scores, SortedSet):
            self.order = SortedChunks(scores.order)
        else:
            self.order = SortedChunks((self[member], member) for member in sort_by_score(list(self), self))

    def put(self, member: bytes, score: float) -> None:
        """Add a member or change its score, and keep `order` sorted."""
        if (old_score := self.get(member)) is not None:
            self.order.remove((old_score, member))
        self[member] = score
        self.order.add((score, member))

    def remove(self, member: bytes) -> bool:
        """Remove a member, and return whether it existed."""
        score = self.pop(member, None)
        if score is None:
            return False
        self.order.remove((score, member))
        return True


Container = dict[bytes, bytes] | deque[bytes] | set[bytes] | SortedSet | Stream
Value = bytes | Container
ElementId = Any
"""Identifies an element within its container: a list position, a field, a member, a stream id or a `GroupPart`."""
Element = Any
"""A list item, a set member, or a pair of a field, member or stream id and its value.

A field that expires has that time as a third part.
"""

TYPES: Mapping[str, type] = MappingProxyType(
    {"string": bytes, "hash": dict, "list": deque, "set": set, "zset": SortedSet, "stream": Stream}
)
TYPE_NAMES: Mapping[type, str] = MappingProxyType({kind: name for name, kind in TYPES.items()} | {ExpiringHash: "hash"})
HASH_TYPES = (dict, ExpiringHash)


def is_empty(value: Value) -> bool:
    """Return whether the key of this value must be deleted. Strings and streams may be empty."""
    return not value and type(value) is not bytes and type(value) is not Stream


def elements(value: Container) -> Iterable[Element]:
    """Return a container's elements in the form that its constructor accepts."""
    if isinstance(value, ExpiringHash):
        return map(value.element, value)
    return value.items() if isinstance(value, dict) else in_order(value)


def from_elements(type_name: str, content: Iterable[Element]) -> Any:
    """Build a container from the result of `elements`."""
    if type_name != "hash":
        return TYPES[type_name](content)
    fields = list(content)
    return ExpiringHash(fields) if 3 in map(len, fields) else dict(fields)


def pack(value: Value) -> bytes:
    """Serialize a value. A string stays as it is, unless it starts with MAGIC.

    Anything else becomes MAGIC and the MessagePack list [type name, content]. A stream may have further fields in that
    list: its last id, and before that the pair (counters, records of its groups).
    Without that pair, `unpack` derives the counters from the entries.
    """
    if isinstance(value, bytes):
        return (MAGIC + msgpack.encode(["string", value])) if value.startswith(MAGIC) else value
    fields: list[object] = [TYPE_NAMES[type(value)], list(elements(value))]
    if isinstance(value, Stream) and (value.groups or value.counters != StreamCounters(len(value), FIRST_ID)):
        fields += ((value.counters, [record for _, record in value.records()]), value.last_id)
    elif isinstance(value, Stream) and value.last_id != value.newest_id:
        fields.append(value.last_id)
    return MAGIC + msgpack.encode(fields)


def unpack(data: bytes) -> Any:
    """Return the value that `pack` has serialized. Data that only starts like a serialized value is a string.

    The types of a container's elements are not checked.

    A large container may be stored as one record per element, with only a reference to those records under its key
    (see `persistence/rows.py`). Such a reference has the type name "rows", and is returned as the list [type name, id].
    """
    if not data.startswith(MAGIC):
        return data
    try:
        name, content, *extra = msgpack.decode(data[len(MAGIC) :])
        if name == "rows":
            type_name, container_id = content
            is_reference = type_name in TYPES and type(container_id) is bytes
            return content if is_reference else data
        if name == "stream":
            return _unpack_stream(content, extra)
        return from_elements(name, content)
    except MsgspecError, KeyError, TypeError, ValueError:
        return data


def _unpack_stream(entries: list[Element], extra: list[object]) -> Stream:
    """Build a stream from its decoded entries and further fields: none, its last id, or its groups and its last id."""
    stream = Stream(((milliseconds, sequence), fields) for (milliseconds, sequence), fields in entries)
    if not extra:
        return stream
    *group_fields, last_id = extra
    stream.last_id = convert(last_id, StreamId)
    if group_fields:
        stream.counters, records = convert(group_fields[0], tuple[StreamCounters, list[Record]])
        stream.load_records(records)
    return stream
