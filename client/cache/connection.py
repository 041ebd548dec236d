"""A minimal Redis client with a connection pool, on which `Cache` sends its requests."""

from __future__ import annotations

import asyncio
import fcntl
import sys
import termios
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import unquote, urlsplit

from hiredis import Reader, ReplyError, pack_command

from tenfold.client.cache.settings import check_database
from tenfold.client.core.context import ClientContext
from tenfold.cluster.errors import Code, TenfoldError, invalid

DEFAULT_PORT = 6379
READ_BYTES = 1 << 16
"""The most that one read from the socket returns."""
REPLY_TIMEOUT_S = 10.0
"""A connection fails if neither a pipeline nor its replies have moved for this long."""
RETRY_PAUSE_S = 0.02
"""The pause before a request is sent again on another connection."""
NOT_SERVED = ("CLUSTERDOWN", "TRYAGAIN")
"""These error replies say that the node could not reach a leader, and nothing about the command."""

RedisCommand = tuple[bytes | int, ...]
RedisReply = Any
"""A decoded RESP value, whose type depends on the command."""


def pack(words: Sequence[bytes | int]) -> bytes:
    """Encode a command as a RESP array of strings."""
    packed: bytes = pack_command(tuple(words))  # type: ignore[arg-type]  # The stub allows only one word.
    return packed


class Connection:
    """A connection to the Redis endpoint of a node."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.parser = Reader()

    async def execute(self, *commands: RedisCommand, can_retry: bool = False) -> list[RedisReply]:
        """Send commands as one pipeline and return their replies.

        Raises OSError if the node does not answer, and InvalidArgument if any reply is an error. For a caller that
        `can_retry`, the errors of NOT_SERVED count as no answer.
        """
        pipeline = b"".join(map(pack, commands))
        self.writer.write(pipeline)
        replies: list[RedisReply] = []
        while len(replies) < len(commands):
            if (reply := self.parser.gets()) is not False:  # False means that the reply is incomplete.
                replies.append(reply)
            elif data := await self._read(len(pipeline)):
                self.parser.feed(data)
            else:
                raise ConnectionError("the node closed the connection")
        for reply in replies:
            if isinstance(reply, ReplyError):
                if can_retry and str(reply).startswith(NOT_SERVED):
                    raise ConnectionError(str(reply))
                raise invalid("cache", str(reply))
        return replies

    async def _read(self, pipeline_bytes: int) -> bytes:
        """Return the next bytes of the replies. Raises TimeoutError, unless a large pipeline is still being sent."""
        undelivered = self._undelivered_bytes() if pipeline_bytes > READ_BYTES else 0
        while True:
            try:
                async with asyncio.timeout(REPLY_TIMEOUT_S):
                    return await self.reader.read(READ_BYTES)
            except TimeoutError:
                if not undelivered or (remaining := self._undelivered_bytes()) >= undelivered:
                    raise
                undelivered = remaining

    def _undelivered_bytes(self) -> int:
        """Return how much of what was written the node's host has not acknowledged (SIOCOUTQ in tcp(7))."""
        connection = self.writer.get_extra_info("socket")
        if connection is None or self.writer.is_closing():
            return 0
        in_kernel = int.from_bytes(fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
        return in_kernel + self.writer.transport.get_write_buffer_size()

    # Deprecated alias: the name that this method had in the first release.
    ask = execute


class ConnectionPool:
    """The idle connections of one client, by database. They are closed with the client."""

    def __init__(self, context: ClientContext) -> None:
        self._context = context
        self._idle: dict[int, list[Connection]] = {}

    async def execute(
        self, db: int, *commands: RedisCommand, deadline_s: float | None = None, is_write: bool = False
    ) -> list[RedisReply]:
        """Send commands that are safe to repeat as one pipeline on database `db`, and return their replies.

        If the connection fails, retry on another. Raises Unavailable after `deadline_s` seconds, by default the
        client's deadline, and InvalidArgument if a reply is an error. A write that was sent raises UnknownOutcome
        instead of Unavailable.
        """
        deadline = self._context.deadline(deadline_s)
        check_database(db)
        code = Code.UNAVAILABLE
        while True:
            try:
                async with asyncio.timeout(deadline - self._context.clock.monotonic()), self.borrow(db) as connection:
                    code = Code.UNKNOWN_OUTCOME if is_write else code
                    return await connection.execute(*commands, can_retry=True)
            except OSError as error:
                if self._context.clock.monotonic() + RETRY_PAUSE_S > deadline:
                    raise TenfoldError(
                        code, f"no node answered the cache request ({error!r}); run `tenfold status`"
                    ) from None
                await asyncio.sleep(RETRY_PAUSE_S)

    async def execute_once(self, db: int, command: RedisCommand, deadline_s: float | None = None) -> RedisReply:
        """Send any command once, and return its reply. Raises UnknownOutcome if none arrives.

        It gets a connection of its own, because it may change the connection's state, as SELECT does.
        """
        remaining_s = self._context.deadline(deadline_s) - self._context.clock.monotonic()
        connection = None
        try:
            async with asyncio.timeout(remaining_s):
                connection = await self._connect(check_database(db))
                (reply,) = await connection.execute(command)
                return reply
        except OSError as error:
            code = Code.UNAVAILABLE if connection is None else Code.UNKNOWN_OUTCOME
            raise TenfoldError(code, f"no node answered the command ({error!r}); run `tenfold status`") from None
        finally:
            if connection is not None:
                connection.writer.close()

    @asynccontextmanager
    async def borrow(self, db: int) -> AsyncIterator[Connection]:
        """Lend one caller a connection on which database `db` is selected, and open one if none is idle.

        The connection returns to the pool if the block ends normally or with a TenfoldError, which is how an error
        reply is raised. After any other exception it is closed, because replies may still be outstanding.
        """
        idle = self._idle.setdefault(db, [])
        connection = idle.pop() if idle else await self._connect(db)
        try:
            yield connection
        except TenfoldError:
            idle.append(connection)
            raise
        except BaseException:
            connection.writer.close()
            raise
        idle.append(connection)

    async def _connect(self, db: int, node_address: tuple[str, int] | None = None) -> Connection:
        """Open a connection to REDIS_URL or to one node, authenticate, and select the database."""
        (url,) = self._context.environment(endpoint="redis", protocol="redis", names=["REDIS_URL"])
        address = urlsplit(url)
        tls = self._context.tls_for(url)
        host, port = node_address or (address.hostname or "localhost", address.port or DEFAULT_PORT)
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        transport = await self._context.connect(protocol, host, port, tls)
        connection = Connection(reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop()))
        self._context.tasks.close_hooks[self._close_idle] = None  # The dict is used as an ordered set.
        commands: list[RedisCommand] = []
        if address.password:
            user = unquote(address.username or "default")
            commands.append((b"AUTH", user.encode(), unquote(address.password).encode()))
        try:
            await connection.execute(*commands, (b"SELECT", db))
        except BaseException:
            connection.writer.close()
            raise
        return connection

    async def _close_idle(self) -> None:
        """Close the connections that no caller has borrowed. This runs when the client closes."""
        for connections in self._idle.values():
            for connection in connections:
                connection.writer.close()
        self._idle.clear()
