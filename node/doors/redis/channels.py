"""Channels: a message goes to each node, and there to those who listen. Who is away misses it, as with Redis."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from tenfold.node.doors.redis.command import pattern
from tenfold.node.doors.redis.reply import Context, encode
from tenfold.node.doors.redis.routing import Door

if TYPE_CHECKING:
    from tenfold.node.doors.redis.connection import Connection

Topic = tuple[bytes, bytes]
"""`p` before a pattern, nothing before a channel: as before the words of their commands."""


class Channels:
    """Who listens here, by channel and by pattern."""

    def __init__(self) -> None:
        self.topics: dict[bytes, dict[bytes, dict[Connection, None]]] = {b"": {}, b"p": {}}
        self.listeners: dict[Connection, dict[Topic, None]] = {}

    def of(self, c: Connection) -> dict[Topic, None]:
        return self.listeners.get(c, {})

    def join(self, c: Connection, kind: bytes, name: bytes) -> None:
        self.topics[kind].setdefault(name, {})[c] = None
        self.listeners.setdefault(c, {})[kind, name] = None

    def leave(self, c: Connection, kind: bytes, name: bytes) -> None:
        if (kind, name) in self.of(c):
            del self.listeners[c][kind, name], self.topics[kind][name][c]
            if not self.topics[kind][name]:
                del self.topics[kind][name]
            if not self.listeners[c]:
                del self.listeners[c]

    def forget(self, c: Connection) -> None:
        for kind, name in list(self.of(c)):
            self.leave(c, kind, name)

    def deliver(self, channel: bytes, text: bytes) -> int:
        hearers = [(c, [b"message"]) for c in self.topics[b""].get(channel, ())]
        for glob, listeners in self.topics[b"p"].items():
            hearers += [(c, [b"pmessage", glob]) for c in listeners] if pattern(glob).match(channel) else []
        for c, words in hearers:
            c.tell(*words, channel, text)
        return len(hearers)


def subscribing(kind: bytes) -> tuple[Callable[..., None], Callable[..., None]]:
    def join(c: Connection, channel: bytes, *channels: bytes) -> None:
        for each in (channel, *channels):
            c.heard.join(c, kind, each)
            c.tell(kind + b"subscribe", each, len(c.heard.of(c)))

    def leave(c: Connection, *channels: bytes) -> None:
        for each in channels or [name for of, name in c.heard.of(c) if of == kind] or (None,):
            if each is not None:
                c.heard.leave(c, kind, each)
            c.tell(kind + b"unsubscribe", each, len(c.heard.of(c)))

    return join, leave


SUBSCRIBE, UNSUBSCRIBE = subscribing(b"")
PSUBSCRIBE, PUNSUBSCRIBE = subscribing(b"p")


async def everywhere(door: Door, context: Context, args: list[bytes]) -> list[bytes]:
    """What each node says; who is gone says nothing."""
    told = await asyncio.gather(*(door.at(node, context, args) for node in door.nodes()), return_exceptions=True)
    return [each for each in told if isinstance(each, bytes)]


async def publish(door: Door, context: Context, channel: bytes, text: bytes) -> bytes:
    told = await everywhere(door, context, [b"_PUBLISH", channel, text])
    return encode(sum(int(each[1:-2]) for each in told), 2)


async def PUBLISH(c: Connection, channel: bytes, text: bytes) -> bytes:
    return await publish(c.door, c.context, channel, text)
