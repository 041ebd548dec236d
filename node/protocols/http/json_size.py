"""Measures a JSON text without decoding it.

Decoding costs about a hundred bytes of memory for each value, and the event loop waits for all of them. So a limit on
bytes alone does not protect a node: 16 MiB can hold five million empty lists.
"""

from __future__ import annotations

SLICE_BYTES = 1 << 16


def has_more_values(text: bytes, values_max: int) -> bool:
    """Return whether the text has more than `values_max` array elements and object members, at any depth.

    An empty array or object counts as if it had one. The answer for a text that is not JSON has no meaning.
    """
    if len(text) <= values_max:
        return False
    # Without its escapes, every second quote ends a string.
    text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    value_count = 0
    starts_in_string = False
    for start in range(0, len(text), SLICE_BYTES):
        parts = text[start : start + SLICE_BYTES].split(b'"')
        syntax = b"".join(parts[1::2] if starts_in_string else parts[::2])
        value_count += syntax.count(b",") + syntax.count(b"[") + syntax.count(b"{")
        if value_count > values_max:
            return True
        if len(parts) % 2 == 0:
            starts_in_string = not starts_in_string
    return False
