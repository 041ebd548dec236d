"""Validation of the arguments of queue methods."""

import math
from datetime import datetime

from tenfold.client.core.arguments import as_bytes, as_text, as_timestamp, seconds_until, to_milliseconds
from tenfold.cluster.errors import invalid
from tenfold.cluster.limits import MESSAGE_BYTES_MAX, RECEIVE_BYTES_MAX

USE_QUEUE_SETTING = -1
"""As the `delay_ms` of an operation, this selects the queue's own delay, visibility timeout or backoff."""
PRIORITY_MAX = 9
BACKOFF_MAX_S = 3600.0
"""The default limit of the exponential backoff."""
DEFAULT_VISIBILITY_S = 30.0
"""How long a received message stays hidden from other consumers."""


def queue_name(queue: str) -> str:
    """Return `queue` if it is a valid name. Raises InvalidArgument otherwise."""
    if not as_text(queue, "queue"):
        raise invalid("queue", "the name must not be empty")
    return queue


def message_body(body: object, field: str) -> bytes:
    """Return a body as bytes. Raises InvalidArgument if no node would accept it, however well it compresses."""
    encoded = as_bytes(body, field)
    if len(encoded) > RECEIVE_BYTES_MAX:
        raise invalid(field, f"{len(encoded)} bytes, at most {MESSAGE_BYTES_MAX}; store larger data in a blob")
    return encoded


def optional_ms(seconds: float | None, field: str) -> int:
    """Convert seconds to milliseconds. None becomes USE_QUEUE_SETTING. `field` names the argument in errors."""
    return to_milliseconds(seconds, field) if seconds is not None else USE_QUEUE_SETTING


def resolve_date_ms(at: datetime | float | None, delay: float | None) -> int:
    """Return a message's date as Unix time, or 0 if it has none. Raises InvalidArgument if it also has a delay."""
    if at is None:
        return 0
    if delay is not None:
        raise invalid("at", "pass either `at` or `delay`, not both")
    seconds_until(at, "at")  # This refuses a date that is too far away.
    return max(1, math.ceil(as_timestamp(at, "at") * 1000))
