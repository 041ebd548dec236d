"""Build a sample request from any of Kafka's schemas."""

from dataclasses import fields
from datetime import timedelta
from typing import get_args, get_type_hints

from tenfold.extensions.kafka.protocols.kafka.messages import nested_schemas

SAMPLE_VALUES = {"string": "7", "bytes": b"", "records": b"", "bool": False, "uuid": None, "timedelta_i32": timedelta()}


def sample_request(schema):
    """Return a request in which every list has two rows, and every name and number is 7."""
    hints = get_type_hints(schema)
    values = {}
    for field in fields(schema):
        row_schema = nested_schemas(schema).get(field.name)
        value = sample_request(row_schema) if row_schema else SAMPLE_VALUES.get(field.metadata["kafka_type"], 7)
        values[field.name] = (value, value) if is_list(hints[field.name]) else value
    return schema(**values)


def is_list(hint):
    return hint is ... or any(map(is_list, get_args(hint)))
