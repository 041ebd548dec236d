"""Turns replies into JSON, and finds the first place at which two of them differ."""

import dataclasses
import hashlib
import re
from collections.abc import Callable, Iterable, Mapping
from itertools import zip_longest
from typing import Any

import msgspec
from google.protobuf.message import Message

from tenfold.chaos.base.report.markup import shorten
from tenfold.chaos.selftest.history import Json
from tenfold.cluster.errors import Code, TenfoldError

Normaliser = Callable[[Any], object] | None
"""Returns the comparable part of a field. None leaves the field out."""
ReplyPath = tuple[str | int, ...]
"""The names of fields and the positions in lists that lead to a part of a reply."""

UNLESS_FORGOTTEN = "unless forgotten"
"""The name of a field whose value the cluster may have lost, as a cache does. It must not have any other value."""
WRONG = "wrong"
"""The only field of a reply that an operation knows to be wrong, even if the twin has the same bug. It says why."""
LOST = "lost: "
"""Begins such a reason if acknowledged data is gone."""
TEXT_BYTES_MAX = 80
STORED_BYTES_MAX = 300
SHOWN_CHARACTERS_MAX = 160
ABSENT = object()


class Incomparable(Exception):
    """A step has an unknown outcome, or has met an effect of faults that the manual documents."""


class Failed(Incomparable):
    """A step has met an outage or a server's error. A healed cluster may cause that at times, but not every time."""


class NotServed(Failed):
    """A step has waited out its deadline. Nothing excuses that in a healed cluster."""


class DataLost(Exception):
    """A step has proved that the data of an acknowledged write is gone. That replaces its whole reply."""

    @property
    def reply(self) -> Json:
        return {WRONG: f"{LOST}{self}"}


def refusal_or_raise(error: BaseException) -> str:
    """Return an error as a reply if the data has caused it. Raise it if a fault can have."""
    if not isinstance(error, TenfoldError):
        raise error
    is_unavailable = Code.NOT_LEADER <= error.code < Code.INTERNAL
    is_late_upload = error.message.startswith("SlowDown")
    if is_unavailable or is_late_upload or error.code in (Code.TRANSACTION_CONFLICT, Code.TRANSACTION_ABORTED):
        raise error
    # The rest of a message may have ids and times.
    protocol_name = re.match(r"(?:[A-Z][a-z]+){2,}\b", error.message)
    return f"error {error.code.name} {protocol_name[0] if protocol_name else ''}".strip()


def to_json(value: Any, normalisers: Mapping[str, Normaliser]) -> Json:
    """Return a reply as JSON. Long strings become digests."""
    if value is None or isinstance(value, int):
        return value
    if isinstance(value, float):
        return repr(value)  # JSON has no infinity.
    if isinstance(value, str | bytes):
        data = value.encode() if isinstance(value, str) else value
        return data.decode(errors="backslashreplace") if len(data) <= TEXT_BYTES_MAX else _digest(data)
    if isinstance(value, TenfoldError):
        return refusal_or_raise(value)
    fields = fields_of(value)
    if fields is None:
        return [to_json(element, normalisers) for element in value] if isinstance(value, Iterable) else str(value)
    document = {}
    for name, field in fields.items():
        text = str(to_json(name, normalisers))
        if normalise := normalisers.get(text, _unchanged):
            document[text] = to_json(normalise(field), normalisers)
    return document


def _unchanged(field: object) -> object:
    return field


def fields_of(value: Any) -> Mapping[Any, Any] | None:
    if isinstance(value, Mapping):
        return value
    if isinstance(value, Message):
        return {field.name: content for field, content in value.ListFields()}
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    names = getattr(value, "_fields", None) or getattr(value, "__struct_fields__", None)
    return {name: getattr(value, name) for name in names} if names else None


def _digest(data: bytes) -> str:
    start = data[: TEXT_BYTES_MAX // 2].decode(errors="backslashreplace")
    return f"{start}... ({len(data)} bytes, hash {hashlib.blake2b(data, digest_size=8).hexdigest()})"


def abbreviate(reply: Json) -> Json:
    """Return a long reply as a digest, which keeps the history small."""
    encoded = msgspec.json.encode(reply, order="sorted")
    return reply if len(encoded) <= STORED_BYTES_MAX else _digest(encoded)


def is_wrong(reply: Json) -> bool:
    return isinstance(reply, dict) and reply.keys() == {WRONG}


def reports_loss(reply: Json) -> bool:
    return is_wrong(reply) and str(reply[WRONG]).startswith(LOST)


def locate_difference(twin: Json, cluster: Json) -> ReplyPath | None:
    """Return the first place at which two replies differ, or None if the cluster's is allowed."""
    if is_wrong(cluster):
        return ()
    if twin == cluster:
        return None
    parts: list[tuple[str | int, Json, Json]]
    if isinstance(twin, dict) and isinstance(cluster, dict):
        names = [name for name in twin | cluster if (name, cluster.get(name, ABSENT)) != (UNLESS_FORGOTTEN, None)]
        parts = [(name, twin.get(name, ABSENT), cluster.get(name, ABSENT)) for name in names]
    elif isinstance(twin, list) and isinstance(cluster, list):
        pairs = enumerate(zip_longest(twin, cluster, fillvalue=ABSENT))
        parts = [(index, of_twin, of_cluster) for index, (of_twin, of_cluster) in pairs]
    else:
        return ()
    for step, of_twin, of_cluster in parts:
        if (rest := locate_difference(of_twin, of_cluster)) is not None:
            return (step, *rest)
    return None


def show(reply: Json) -> str:
    return "absent" if reply is ABSENT else shorten(msgspec.json.encode(reply).decode(), SHOWN_CHARACTERS_MAX)
