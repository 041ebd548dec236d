"""The spellings of each service's name. A command that takes the name of a service accepts all of them."""

from __future__ import annotations

from collections.abc import Container

SPELLINGS = (
    ("kv", "keys", "key"),
    ("lock", "locks"),
    ("queue", "queues"),
    ("stream", "streams"),
    ("blob", "blobs"),
    ("cache", "redis"),
    ("sql", "postgres"),
    ("graph", "graphs"),
)


def spellings_of(name: str) -> list[str]:
    """Return `name` and, if it is that of a service, the other spellings."""
    return [name, *(other for spellings in SPELLINGS if name in spellings for other in spellings if other != name)]


def respell(name: str, choices: Container[str]) -> str:
    """Return the first spelling of `name` that is among `choices`, or else `name`."""
    return next((spelling for spelling in spellings_of(name) if spelling in choices), name)
