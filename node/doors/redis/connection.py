"""What a client's connection has beside the commands on keys: who he is, what he watches and has queued, which channels he hears.

Law: where the cluster has a secret, nothing is answered but NOAUTH until it was told.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable
from itertools import count
from typing import Any

from tenfold.cluster.doors import USER
from tenfold.cluster.limits import MIB
from tenfold.node.doors.redis import blocking, channels, greeting, scripts, shards, transactions
from tenfold.node.doors.redis.command import specials
from tenfold.node.doors.redis.reply import Cell, Context, encode, misused
from tenfold.node.doors.redis.routing import TABLE, Door
from tenfold.node.doors.redis.space import Refused
from tenfold.node.doors.redis.wire import Peer, Stream, log

SPECIAL = specials(greeting, transactions, blocking, channels, shards, scripts)
BEFORE = frozenset((b"AUTH", b"HELLO", b"QUIT"))
AT_ONCE = frozenset((b"MULTI", b"EXEC", b"DISCARD", b"WATCH", b"QUIT"))
"""Not queued in a transaction."""
QUEUED = frozenset((b"PING", b"ECHO", b"TIME", b"PUBLISH", b"EVAL", b"EVALSHA"))
LISTENING = frozenset((b"SUBSCRIBE", b"UNSUBSCRIBE", b"PSUBSCRIBE", b"PUNSUBSCRIBE", b"PING", b"QUIT"))
"""All that RESP2 allows who listens to a channel."""
UNHEARD_BYTES_MAX = 32 * MIB


class Connection(Stream):
    numbers = count(1)

    def __init__(
        self, door: Door, everybody: dict[Connection, None], heard: channels.Channels, lua: scripts.Scripts
    ) -> None:
        super().__init__(door)
        self.everybody, self.heard, self.scripts, self.special = everybody, heard, lua, SPECIAL
        self.known = not door.secret
        self.context, self.number, self.name = Context(), next(self.numbers), b""
        self.queue: list[list[bytes]] | None = None
        self.spoiled = False
        self.watched: dict[bytes, int] = {}

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.everybody[self] = None

    def connection_lost(self, error: Exception | None) -> None:
        self.ended = True
        self.everybody.pop(self, None)
        self.heard.forget(self)

    def prove(self, user: bytes, secret: bytes) -> None:
        """Refused where the secret is not the cluster's."""
        right = hmac.compare_digest(secret, self.door.secret) and user in (USER.encode(), b"default")
        if self.door.secret and not right:
            raise Refused("WRONGPASS invalid username-password pair or user is disabled.")
        self.known = True

    def free(self) -> Context | None:
        return self.context if self.known and self.queue is None and self not in self.heard.listeners else None

    def take(self, args: list[bytes]) -> bytes | Cell | None:
        name = args[0].upper()
        if name == b"PEER" and len(args) == 2:
            return self._turn_peer(args[1])
        if not self.known and name not in BEFORE:
            return b"-NOAUTH Authentication required.\r\n"
        if self.queue is not None and name not in AT_ONCE:
            return self._queued(name, args)
        if self.heard.of(self) and self.context.proto == 2 and name not in LISTENING:
            return encode(Refused(f"ERR Can't execute '{name.decode('latin-1').lower()}' while subscribed"), 2)
        function = self.special.get(name)
        if function is None:
            return misused(None, args) if name[:1] == b"_" else self.door.serve(self.context, args)
        return self.call(function, args)

    def call(self, function: Callable[..., Any], args: list[bytes]) -> bytes | Cell | None:
        try:
            reply = function(self, *args[1:])
        except Refused as refusal:
            return encode(refusal, 2)
        except TypeError:
            return encode(
                Refused(f"ERR wrong number of arguments for '{args[0].decode('latin-1').lower()}' command"), 2
            )
        return self.door.later(reply) if asyncio.iscoroutine(reply) else reply

    def _turn_peer(self, secret: bytes) -> bytes | None:
        """Another node of the cluster: from here on it speaks as one."""
        if not hmac.compare_digest(secret, self.door.secret):
            return b"-WRONGPASS\r\n"
        peer = Peer(self.door, self.transport, self.reader)
        self.everybody.pop(self, None)
        self.transport.set_protocol(peer)
        peer.data_received(b"")  # what came with it
        return None

    def _queued(self, name: bytes, args: list[bytes]) -> bytes:
        row = None if name[:1] == b"_" else TABLE.get(name)
        wrong = b"" if name in QUEUED else misused(row, args)
        if row is None and name in self.special and name not in QUEUED:
            wrong = b"-ERR Command not allowed inside a transaction\r\n"
        if wrong:
            self.spoiled = True
            return wrong
        assert self.queue is not None
        self.queue.append(args)
        return b"+QUEUED\r\n"

    def tell(self, *parts: Any) -> None:
        """A message that nobody asked for."""
        if self.transport.get_write_buffer_size() > UNHEARD_BYTES_MAX:
            log.warning("a subscriber does not read: connection ended", bytes=UNHEARD_BYTES_MAX)
            self.transport.abort()
            return
        proto = self.context.proto
        mark = b">" if proto == 3 else b"*"
        self.slots.append(b"%b%d\r\n%b" % (mark, len(parts), b"".join([encode(each, proto) for each in parts])))
        self.wake()
