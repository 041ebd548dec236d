"""Decode Kafka requests, encode responses, and convert messages between versions.

The kio library has a dataclass, called a schema, for each message and version. Schemas are loaded on first use. A
struct is a message or a dataclass nested in one, and a row is a struct in a list.

A flexible version is one whose header and structs end with optional tagged fields (KIP-482).
"""

import struct
from collections.abc import Callable, Mapping
from dataclasses import MISSING, fields, is_dataclass
from datetime import timedelta
from enum import IntEnum
from functools import cache
from io import BytesIO
from types import MappingProxyType
from typing import Any, NamedTuple, get_args, get_type_hints

from kio.index import load_request_schema, load_response_schema
from kio.serial import entity_reader, entity_writer
from kio.static.primitive import i32Timedelta
from kio.static.protocol import Entity

NO_THROTTLE = i32Timedelta.parse(timedelta())
"""The `throttle_time` of every response, unless a fault is injected. There are no quotas."""

SIZE_BYTES = 4
"""Every frame starts with its size, which does not include these bytes."""
CLIENT_ID_SIZE_START = 8
"""The position of the client id's length in a request. The API key, the version and the correlation id precede it."""
CLIENT_ID_START = CLIENT_ID_SIZE_START + 2
"""The position of the client id, after the two bytes of its length."""


class ApiKey(IntEnum):
    """The APIs that this package serves."""

    PRODUCE = 0
    FETCH = 1
    LIST_OFFSETS = 2
    METADATA = 3
    OFFSET_COMMIT = 8
    OFFSET_FETCH = 9
    FIND_COORDINATOR = 10
    JOIN_GROUP = 11
    HEARTBEAT = 12
    LEAVE_GROUP = 13
    SYNC_GROUP = 14
    DESCRIBE_GROUPS = 15
    LIST_GROUPS = 16
    API_VERSIONS = 18
    CREATE_TOPICS = 19
    DELETE_TOPICS = 20
    DELETE_RECORDS = 21
    INIT_PRODUCER_ID = 22
    OFFSET_FOR_LEADER_EPOCH = 23
    ADD_PARTITIONS_TO_TXN = 24
    ADD_OFFSETS_TO_TXN = 25
    END_TXN = 26
    WRITE_TXN_MARKERS = 27
    TXN_OFFSET_COMMIT = 28
    DESCRIBE_CONFIGS = 32
    ALTER_CONFIGS = 33
    DESCRIBE_LOG_DIRS = 35
    CREATE_PARTITIONS = 37
    DELETE_GROUPS = 42
    INCREMENTAL_ALTER_CONFIGS = 44
    OFFSET_DELETE = 47
    DESCRIBE_CLUSTER = 60
    DESCRIBE_PRODUCERS = 61
    DESCRIBE_TRANSACTIONS = 65
    LIST_TRANSACTIONS = 66
    CONSUMER_GROUP_HEARTBEAT = 68
    CONSUMER_GROUP_DESCRIBE = 69


class _RequestReader(NamedTuple):
    """The schema of a request, and kio's function that parses one at an offset in a buffer."""

    schema: type[Entity]
    read: Callable[[bytes, int], tuple[Entity, int]]


class _ResponseWriter(NamedTuple):
    """kio's function that writes a response, and the empty tagged fields of a flexible header."""

    write: Callable[[BytesIO, Entity], None]
    tagged_fields: bytes


def decode_request(key: int, version: int, frame: bytes) -> tuple[str, Entity]:
    """Return the client id and the request in a frame of the API `key`. The frame lacks its size prefix.

    kio may raise any exception for a malformed frame.
    """
    (client_id_size,) = struct.unpack_from(">h", frame, CLIENT_ID_SIZE_START)
    client_id_end = CLIENT_ID_START + max(0, client_id_size)  # the size of a null id is -1
    schema, read = _request_reader(key, version)
    # A flexible header ends with its number of tagged fields, which is 0 for every client.
    body_start = client_id_end + 1 if schema.__flexible__ else client_id_end
    client_id = frame[CLIENT_ID_START:client_id_end].decode()
    request, _ = read(frame, body_start)
    return client_id, request


def encode_response(key: int, version: int, correlation_id: int, response: Entity) -> bytes:
    """Return the length-prefixed frame of a response, in the version of its request."""
    return encode_frame(convert(response, response_schema(key, version)), correlation_id)


def encode_frame(response: Entity, correlation_id: int) -> bytes:
    """Return the length-prefixed frame of a response, in the version of its own schema."""
    write, tagged_fields = _response_writer(type(response))
    frame = BytesIO()
    frame.write(bytes(SIZE_BYTES))  # replaced below, once the size is known
    frame.write(struct.pack(">i", correlation_id) + tagged_fields)
    write(frame, response)
    size = frame.tell() - SIZE_BYTES
    frame.seek(0)
    frame.write(size.to_bytes(SIZE_BYTES, "big"))
    return frame.getvalue()


def convert(message: Entity, schema: type[Entity], derive: Callable[[Entity, str], object] | None = None) -> Entity:
    """Copy a message into the schema of another version.

    Fields that the schema lacks are dropped. A field that the message lacks gets the value of
    `derive(source_struct, field_name)`. If that is MISSING, or there is no `derive`, the field gets its default.
    """
    if type(message) is schema:
        return message
    nested = nested_schemas(schema)
    values: dict[str, object] = {}
    for name in _field_names(schema):
        value: Any = getattr(message, name, MISSING)
        if value is MISSING and derive is not None:
            value = derive(message, name)
        if value is MISSING:
            continue
        if value is None or name not in nested:
            values[name] = value
        elif isinstance(value, tuple):
            values[name] = tuple([convert(row, nested[name], derive) for row in value])
        else:
            values[name] = convert(value, nested[name], derive)
    return schema(**values)


def row_as_response(row: Entity, schema: type[Entity]) -> Entity:
    """Return the response of an old version that reports one key or group, from the row that newer versions list.

    Such a response has the fields of the row, and a throttle time.
    """

    def derive_throttle_time(_struct: Entity, field: str) -> object:
        return NO_THROTTLE if field == "throttle_time" else MISSING

    return convert(row, schema, derive_throttle_time)


@cache
def _field_names(schema: type[Entity]) -> tuple[str, ...]:
    return tuple(field.name for field in fields(schema))


@cache
def nested_schemas(schema: type[Entity]) -> Mapping[str, type[Entity]]:
    """Return the schema of each field that contains structs, by the field's name."""
    hints = get_type_hints(schema)
    nested = {field.name: _struct_in(hints[field.name]) for field in fields(schema)}
    return MappingProxyType({name: row_schema for name, row_schema in nested.items() if row_schema is not None})


def _struct_in(hint: type[Entity]) -> type[Entity] | None:
    """Return the dataclass in a type hint such as `tuple[Topic, ...] | None`, if there is one."""
    arguments = get_args(hint)
    if not arguments:
        return hint if is_dataclass(hint) else None
    return next(filter(None, map(_struct_in, arguments)), None)


def preload_schemas(versions: Mapping[int, int]) -> None:
    """Load readers and writers in advance, so that the first request does not wait for them.

    `versions` maps each API key to the version to load.
    """
    for key, version in versions.items():
        _request_reader(key, version)
        _response_writer(response_schema(key, version))


@cache
def _request_reader(key: int, version: int) -> _RequestReader:
    """Load the reader for one version of a request."""
    schema = request_schema(key, version)
    return _RequestReader(schema, entity_reader(schema))


@cache
def request_schema(key: int, version: int) -> type[Entity]:
    return load_request_schema(key, version)


@cache
def response_schema(key: int, version: int) -> type[Entity]:
    return load_response_schema(key, version)


@cache
def _response_writer(schema: Any) -> _ResponseWriter:
    """Build the writer for the schema of a response."""
    return _ResponseWriter(entity_writer(schema), b"\0" if schema.__header_schema__.__flexible__ else b"")
