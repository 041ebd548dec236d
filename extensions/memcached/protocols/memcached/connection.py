"""A Memcached client's connection: it parses requests, runs them, and sends their replies in the same order.

Requests on keys are pipelined: each key becomes one command of the cache engine, and many are in flight at once. The
*window* is the limit on those commands. Any other request is *held*. It runs alone, in a task, after all earlier ones
have been answered. So do logins, errors and the requests that a fault rule or an observer of the trace
concerns. A lone `get` or `set` takes a *shortcut*, in a batch with those of other clients: see
`batched_gets.py` and `batched_sets.py`.

The connection does its work in *turns*. A turn is one call of `_take_turn` from the event loop.

Invariants:
- A client that does not read its replies is not served until it does (backpressure).
- A client starts at most one window of commands before the other clients have had their turn.
- A complete request is executed even if the client has closed the connection since, as it may after `noreply`.
"""

import asyncio
from collections import deque
from dataclasses import dataclass, field
from time import perf_counter
from typing import Literal, cast

import structlog

from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.limits import MIB
from tenfold.cluster.security.closed_clients import IdentifiedProtocol, identify_client
from tenfold.extensions.memcached.protocols.memcached.batched_gets import PLAIN_GET, BatchedGets, WaitingGet
from tenfold.extensions.memcached.protocols.memcached.batched_sets import BatchedSets, parse_plain_set
from tenfold.extensions.memcached.protocols.memcached.errors import (
    FatalError,
    MemcachedError,
    injected_error,
    server_error,
)
from tenfold.extensions.memcached.protocols.memcached.key_commands import ENGINE_COMMANDS, render_reply
from tenfold.extensions.memcached.protocols.memcached.parser import Request, RequestParser
from tenfold.extensions.memcached.protocols.memcached.server_commands import ServerCommands
from tenfold.extensions.memcached.protocols.memcached.session import LOGIN_KEY, Session
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.reply import PendingReply, Reply, wait_for_reply
from tenfold.node.engines.cache.sharding.memcached import CONTEXT
from tenfold.node.engines.cache.wire import UNSENT_BYTES_MAX
from tenfold.node.faults import table
from tenfold.node.faults.broken_connections import write_half
from tenfold.node.faults.details import (
    Details,
    Outcome,
    render,
)
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.pipeline import Failure, Pipeline
from tenfold.node.faults.ticket import Dropped, Ticket, choose_fault

MISSES = (b"END\r\n", b"NOT_STORED\r\n", b"NOT_FOUND\r\n", b"EXISTS\r\n")
"""The replies of a command that has found or changed nothing."""
WINDOW_MIN = 8
"""How many commands a client may have in flight at first, and after large replies."""
WINDOW_MAX = 128
"""The same limit once its replies have proved to be small."""
BUFFERED_BYTES_MAX = 4 * MIB
"""Reading pauses while this much input waits. It is more than the longest line or value."""
HELD_REPLY_BYTES_MAX = 64 * MIB
"""The reply to a held request is built in memory, up to this size."""
LINGER_S = 2.0
"""After a fatal error the socket stays open this long, so that the client can finish sending and read the error."""

log = structlog.get_logger("memcached")


@dataclass(slots=True)
class Server(Pipeline[Request, bytes]):
    """What the connections of a node share. It serves their held requests."""

    engine: CacheEngine
    hook: RequestHook
    commands: ServerCommands
    batched_gets: BatchedGets
    batched_sets: BatchedSets
    connections: set[Connection] = field(default_factory=set)

    def operation_of(self, call: Request) -> str:
        return call.name

    async def admit(self, call: Request) -> None:
        """Do nothing, because the connection has authorized the request before it held it."""

    def needs_seat(self, call: Request) -> bool:
        return False  # Only a fault or a gate brings a request here. The cache bounds the work of each connection.

    async def run_when_released(self, call: Request, ticket: Ticket) -> bytes:
        try:
            return await Pipeline.run_when_released(self, call, ticket)
        except MemcachedError:
            # A `set` that Memcached has no memory for removes the old value, so that nobody reads it as current.
            if call.name == "set" and ticket.failure is not None and ticket.failure.kind is Kind.THROTTLE:
                await self._delete_items(call)
            raise

    async def _delete_items(self, call: Request) -> None:
        for key in call.keys:
            await wait_for_reply(self.engine.router.serve(CONTEXT, [ENGINE_COMMANDS["delete"], key]))

    async def run(self, call: Request) -> bytes:
        if not _is_pipelined(call):
            return await self.commands.answer(call)
        if await choose_fault(Kind.EXPIRE):
            await self._delete_items(call)
        output = bytearray()
        for number, key in enumerate(call.keys, start=1):
            reply = await wait_for_reply(
                self.engine.router.serve(CONTEXT, [ENGINE_COMMANDS[call.name], key, *call.arguments])
            )
            output += render_reply(call, key, reply, is_last_key=number == len(call.keys))
            if len(output) > HELD_REPLY_BYTES_MAX:
                raise MemcachedError(server_error("out of memory writing get response"))
        return bytes(output)

    def failure_for(self, call: Request, error: Exception) -> Failure:
        if isinstance(error, ConnectionError):  # Only closing the connection says that the outcome is unknown.
            error = FatalError(b"")
        line = error.args[0].decode(errors="replace").strip() if isinstance(error, MemcachedError) else ""
        code, _, message = (line or "SERVER_ERROR").partition(" ")
        return Failure(error, code, message, code == "SERVER_ERROR" and not call.is_too_large)

    def describe(self, call: Request) -> table.Request:
        return self.hook.describe(call.name, [key.decode(errors="replace") for key in call.keys])

    def cut_reply(self, call: Request, mode: str) -> None:
        call.cut_mode = mode

    def injected_error(self, call: Request, rule: Rule) -> MemcachedError:
        return MemcachedError(injected_error(rule.kind), noreply=call.noreply)

    def detail(self, call: Request) -> Details:
        values = call.arguments[2:3] or call.arguments  # A stored value follows its flags and its exptime.
        is_like_login = LOGIN_KEY in call.keys
        summary = render(call.name, *call.keys, *(() if is_like_login else values))
        return Details(summary, keys=self.describe(call).resources, arguments=(call.keys, call.arguments))

    def summarize(self, call: Request, reply: bytes) -> Outcome:
        if LOGIN_KEY in call.keys:  # A login that came too late has been stored as a value.
            return Outcome()
        return Outcome("miss" if reply == b"END\r\n" else render(reply), is_miss=reply in MISSES)


class Connection(IdentifiedProtocol):
    """Serves one client."""

    _transport: asyncio.Transport
    _session: Session

    def __init__(self, server: Server) -> None:
        self._server = server
        self._engine = server.engine
        self._hook = server.hook
        self._parser = RequestParser()
        self._request = Request("")
        """The request whose keys are being started."""
        self._unstarted_keys: deque[bytes] = deque()
        """The keys of `_request` that have not been given to the engine yet."""
        self._in_flight: deque[tuple[Request, bytes, bool]] = deque()
        """For each of `_replies`: the request, the key, and whether that is the request's last key."""
        self._replies: deque[Reply] = deque()
        """The engine's replies that have not been sent, in order. Some may still be pending."""
        self._window = WINDOW_MIN
        self._held: Request | MemcachedError | None = None
        """The held request, or the error that answers it. Nothing else starts until it is done."""
        self._held_task: asyncio.Task[None] | None = None
        self._may_take_shortcut = False
        """Whether the last turn left nothing to do, and the client needs no authorization."""
        self._awaits_shortcut = False
        """Whether a request has taken a shortcut and has not been answered yet."""
        self._needs_input = True
        """Whether all complete requests have been started, so that only more input can start another."""
        self._input_ended = False
        self._is_reading_paused = False
        self._is_writing_paused = False
        self._is_turn_scheduled = False
        self._ended = False
        """Nothing more is executed or sent."""

    @property
    def is_idle(self) -> bool:
        """Whether the connection only waits for input, and owes its client no reply."""
        return self._needs_input and not self._replies and not self._awaits_shortcut

    def close(self) -> None:
        """Close the connection without answering the requests that are in progress."""
        self._ended = True
        self._transport.close()

    # Callbacks of asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, and admit its client without a login if it is the cluster's own system user."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(UNSENT_BYTES_MAX)
        is_owner = identify_client(transport) if self.is_owner is None else self.is_owner
        self._session = Session(self._engine.env.host.settings, self._hook, self.close, is_own_user=is_owner)
        self._server.connections.add(self)
        self._engine.env.memcached.connections += 1
        self._engine.env.memcached.counts["total_connections"] += 1

    def data_received(self, data: bytes) -> None:
        """Let a lone `get` or `set` take a shortcut if possible. Otherwise buffer the input and take a turn."""
        if self._ended:
            return
        if self._may_take_shortcut and not self._awaits_shortcut and self._start_shortcut(data):
            self._awaits_shortcut = True
            return
        self._parser.feed(data)
        self._take_turn()

    def eof_received(self) -> bool:
        """Return whether to keep the connection open, so that a client that has stopped sending still gets its replies.

        TLS has no such half-close.
        """
        self._input_ended = True
        self._schedule_turn()
        return not self._ended and self._transport.can_write_eof()

    def connection_lost(self, error: Exception | None) -> None:
        """Unregister the connection. Complete requests that it has received are still executed."""
        self._server.connections.discard(self)
        self._engine.env.memcached.connections -= 1
        self._session.close()
        self._input_ended = True
        self.resume_writing()  # Nothing is written any more, so backpressure must not block the remaining requests.

    def pause_writing(self) -> None:
        self._is_writing_paused = True
        self._may_take_shortcut = False

    def resume_writing(self) -> None:
        self._is_writing_paused = False
        self._schedule_turn()

    # Taking turns

    def _schedule_turn(self) -> None:
        """Take a turn in the next iteration of the event loop, unless one is scheduled already."""
        if not self._is_turn_scheduled:
            self._is_turn_scheduled = True
            asyncio.get_running_loop().call_soon(self._take_scheduled_turn)

    def _take_scheduled_turn(self) -> None:
        self._is_turn_scheduled = False
        self._take_turn()

    def _take_turn(self) -> None:
        """Start at most one window of commands, send the replies that are ready, and arrange what happens next."""
        if self._ended:
            return
        has_input = self._unstarted_keys or self._parser.buffered_bytes
        if has_input and self._may_start():
            self._start_commands()
        elif self._held is None:  # There is no input, or it has to wait for replies or for the client to read.
            self._needs_input = not has_input
        if self._replies:
            self._send_replies()
        if self._ended:  # One of the replies has ended the connection.
            return
        self._arrange_next_step()

        is_drained = self.is_idle and self._parser.is_between_requests and not self._is_writing_paused
        self._may_take_shortcut = is_drained and self._session.is_unrestricted

        should_pause_reading = self._parser.buffered_bytes > BUFFERED_BYTES_MAX
        if should_pause_reading != self._is_reading_paused:
            self._set_reading_paused(should_pause_reading)

    def _arrange_next_step(self) -> None:
        """End a turn by starting the held request, scheduling another turn, or closing a finished connection.

        If none of these is possible, the connection waits for input, for a reply or for its client to read. Each of
        those causes a new turn.
        """
        if self._held is not None:
            if not self._replies and self._held_task is None and not self._is_writing_paused:
                self._held_task = self._engine.env.spawn(self._run_held(self._held))
        elif not self._needs_input:
            if self._may_start():
                self._schedule_turn()
        elif self._input_ended and self.is_idle:
            self.close()

    def _set_reading_paused(self, is_paused: bool) -> None:
        """Pause or resume reading. A transport that is closing, or whose input has ended, is left alone."""
        self._is_reading_paused = is_paused
        if self._input_ended or self._transport.is_closing():
            return
        if is_paused:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def _may_start(self) -> bool:
        """Return whether another command may start. None may overtake a command that waits for a leader."""
        replies = self._replies
        if self._held is not None or self._awaits_shortcut or self._is_writing_paused or len(replies) >= self._window:
            return False
        last = replies[-1] if replies else None
        waits_for_leader = isinstance(last, PendingReply) and last.blocks_connection and last.reply is None
        return not waits_for_leader

    # Requests on keys

    def _start_commands(self) -> None:
        """Let the engine take commands until the window is full, the input runs out or a request is held.

        A command that the engine's fast path refuses is started on its general path, and is the last of this turn.
        """
        self._engine.executor.begin_turn()
        self._needs_input = False
        refused_command = self._engine.router.serve_pipeline(CONTEXT, self._next_command, self._replies)
        if refused_command:
            self._replies.append(self._engine.router.serve(CONTEXT, refused_command))

    def _next_command(self) -> list[bytes] | Literal[False]:
        """Return the engine's command for the next key, or False if none may start now."""
        if len(self._replies) >= self._window:
            return False
        if not self._unstarted_keys and not self._begin_next_request():
            return False
        request = self._request
        key = self._unstarted_keys.popleft()
        is_last_key = not self._unstarted_keys
        self._in_flight.append((request, key, is_last_key))
        return [ENGINE_COMMANDS[request.name], key, *request.arguments]

    def _begin_next_request(self) -> bool:
        """Parse a request and queue its keys. Return False if it is incomplete or has to be held."""
        try:
            request = self._parser.next_request()
            if request is None:
                self._needs_input = True
                return False
            if not self._admit(request) or not _is_pipelined(request) or self._needs_ticket(request):
                self._held = request
                return False
        except MemcachedError as error:
            self._held = error
            return False
        self._queue_keys(request)
        return True

    def _admit(self, request: Request) -> bool:
        """Return True if a request may run, and False if it is a login. Raises MemcachedError.

        It records the request's start time and checks the client's rights.
        """
        request.started_s = perf_counter()
        if not self._session.is_unrestricted:
            if self._session.is_login(request):
                return False
            self._session.authorize(request)
        return True

    def _queue_keys(self, request: Request) -> None:
        """Make `request` the current one, and queue its keys to be started as commands."""
        self._request = request
        self._unstarted_keys.extend(request.keys)

    def _send_replies(self) -> None:
        """Send the replies up to the first that has not arrived, and adapt the window to their size.

        A failure of the cluster ends the connection, after the replies before it are sent.
        """
        replies = self._replies
        pieces = []
        try:
            while replies:
                oldest = replies[0]
                if not isinstance(oldest, PendingReply):
                    reply = oldest
                elif oldest.reply is not None:
                    reply = oldest.reply
                else:
                    oldest.wake = self._schedule_turn
                    break
                replies.popleft()
                request, key, is_last_key = self._in_flight.popleft()
                pieces.append(render_reply(request, key, reply, is_last_key=is_last_key))
                if is_last_key:
                    self._hook.counters[request.name].record(perf_counter() - request.started_s)
        except FatalError as error:  # `request` is the one whose reply has raised it.
            self._count(request, failed=True)
            self._end_with(b"".join(pieces) + error.reply)
            return
        if pieces:
            output = b"".join(pieces)
            if len(output) > UNSENT_BYTES_MAX:
                self._window = WINDOW_MIN
            else:
                self._window = min(self._window + len(pieces), WINDOW_MAX)
            self._write(output)

    # Shortcuts

    def _start_shortcut(self, data: bytes) -> bool:
        """Start a request in a batch with those of other clients. Return False if `data` is not one such request."""
        if self._hook.is_active:
            return False
        if plain_get := PLAIN_GET.fullmatch(data):
            keys = plain_get[1].split(b" ")[1:]  # Each key follows a space, so the first piece is empty.
            self._server.batched_gets.add(WaitingGet(keys, self._finish_batched_get))
        elif command := parse_plain_set(data):
            self._server.batched_sets.add(command, self._finish_batched_set)
        else:
            return False
        return True

    def _finish_batched_set(self, request: Request, reply: bytes) -> None:
        """Send the engine's reply to a `set`, and continue with what has arrived meanwhile."""
        self._awaits_shortcut = False
        try:
            self._write(render_reply(request, b"", reply, is_last_key=True))
        except FatalError as error:
            self._count(request, failed=True)
            self._end_with(error.reply)
            return
        self._hook.counters["set"].record(perf_counter() - request.started_s)
        if not self._may_take_shortcut:  # More input may be waiting.
            self._schedule_turn()

    def _finish_batched_get(self, keys: list[bytes], reply: bytes | None, started_s: float) -> None:
        """Send the reply to a `get`, or start it again on the usual path if it has none."""
        self._awaits_shortcut = False
        if reply is None:
            self._queue_keys(Request("get", keys, started_s=started_s))
            self._needs_input = False
            self._may_take_shortcut = False
        else:
            self._write(reply)
            self._hook.counters["get"].record(perf_counter() - started_s)
        if not self._may_take_shortcut:
            self._schedule_turn()

    # Held requests

    async def _run_held(self, held: Request | MemcachedError) -> None:
        """Answer the held request, and then let the connection continue."""
        try:
            if isinstance(held, MemcachedError):
                raise held
            reply = await self._answer(held)
            if held.cut_mode:
                write_half(self._transport, held.cut_mode, reply)
            self._write(b"" if held.noreply else reply)
        except FatalError as error:
            self._end_with(error.reply)
        except MemcachedError as error:
            self._write(error.reply)
        except Dropped:
            self.close()
        except Exception:
            log.exception("request failed")
            self.close()
        self._held = None
        self._held_task = None
        self._schedule_turn()

    async def _answer(self, request: Request) -> bytes:
        """Return the reply to a held request, which may be a login. Raises MemcachedError or Dropped."""
        if self._session.is_login(request):
            await self._session.log_in(request)
            if self._transport.is_closing():  # `connection_lost` may have run during the login.
                self._session.close()
            return b"STORED\r\n"
        if request.name == "quit":
            return await self._server.commands.answer(request)
        return await self._server.serve(request, self._transport)

    def _needs_ticket(self, request: Request) -> bool:
        return self._hook.is_active and self._hook.concerns(self._server.describe(request))

    def _count(self, request: Request, *, failed: bool) -> None:
        """Record a finished request and its latency in the node's request counters."""
        self._hook.count(request.name, perf_counter() - request.started_s, failed=failed)

    # Output

    def _write(self, output: bytes) -> None:
        """Send output, or drop it if the connection has ended or is closing."""
        if output and not self._ended and not self._transport.is_closing():
            self._transport.write(output)

    def _end_with(self, output: bytes) -> None:
        """Send the last output, and close the connection.

        Closing a socket with unread input would reset the connection, and the client could lose that output. If the
        client may still be sending and the transport allows it, only the sending side is shut down now, and the socket
        is closed after LINGER_S.
        """
        self._write(output)
        self._ended = True
        if self._input_ended or self._transport.is_closing() or not self._transport.can_write_eof():
            self._transport.close()
        else:
            self._transport.write_eof()
            asyncio.get_running_loop().call_later(LINGER_S, self._transport.close)


def _is_pipelined(request: Request) -> bool:
    """Return whether a request becomes commands of the engine: it has keys, and its value is within the limit."""
    return bool(request.keys) and not request.is_too_large
