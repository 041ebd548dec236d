"""Counts in messages, traces and reports."""

from __future__ import annotations


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Return a count with its noun, such as "1 node" or "1,024 shards". By default the plural adds an s."""
    return f"{count:,} {singular if count == 1 else plural or f'{singular}s'}"
