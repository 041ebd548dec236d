"""Decides where each command of a client runs: in its transaction's queue, in the engine, or on the connection.

If the cluster has a secret, every command but those in BEFORE_AUTH gets NOAUTH until the client has logged in.

The engine executes the commands on keys, which the table `PUBLIC` lists. A durable database is replicated to disk by
one Raft group, and the keys of a distributed database are spread over all nodes. The request hook (`hook`) applies the
rules of fault injection. On the fast path, the stream passes commands straight to the engine, bypassing this module.

The backlog is the connection's queue of commands that are parsed but not started. To hold a command is to put it back
there and to pause the connection until a future is done. The command is then handled again from the start.

`args` is always a whole command, including its name, and `name` is that name in upper case.
"""

import asyncio
import hmac
import inspect
from collections.abc import Coroutine, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import MappingProxyType

from tenfold.cluster.errors import Unavailable
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.limits import MIB
from tenfold.cluster.security.local_user import is_own_user
from tenfold.node.engines.cache.commands.spec import NO_KEYS, Command, command
from tenfold.node.engines.cache.commands.table import PUBLIC
from tenfold.node.engines.cache.errors import RedisError, error, printable, unknown_command
from tenfold.node.engines.cache.peer_connection import PeerConnection
from tenfold.node.engines.cache.reply import Context, Reply, wait_for_reply
from tenfold.node.engines.cache.resp import RESP2, encode
from tenfold.node.engines.cache.sharding.link import WRONG_NODE
from tenfold.node.engines.cache.transactions import atomic
from tenfold.node.engines.cache.wire import ParsedRequest
from tenfold.node.faults.broken_connections import reset_on_close
from tenfold.node.faults.table import Request
from tenfold.node.faults.ticket import Dropped, Ticket
from tenfold.node.protocols.redis import (
    access,
    blocking,
    client_commands,
    effects,
    faults,
    function_commands,
    keyspace_commands,
    pubsub,
    script_commands,
    server_commands,
    trace,
    transactions,
)
from tenfold.node.protocols.redis.connection import Connection
from tenfold.node.protocols.redis.errors import authentication_required
from tenfold.node.protocols.redis.invalidations import Invalidations
from tenfold.node.protocols.redis.muting import Muting, mute
from tenfold.node.protocols.redis.tracker import Tracker

COMMAND_GROUPS = (
    ("channels", pubsub),
    ("clients", client_commands),
    ("commands", script_commands),
    ("commands", function_commands),
    ("server", server_commands),
    ("shards", keyspace_commands),
    ("transactions", transactions),
)
"""The modules that define commands, each with the group that COMMAND DOCS reports for them."""
CONNECTION_COMMANDS: Mapping[bytes, Command] = MappingProxyType(
    {
        name.encode(): replace(command(name, keys=NO_KEYS)(function), group=group)
        for group, module in COMMAND_GROUPS
        for name, function in vars(module).items()
        if name.isupper() and inspect.isfunction(function)
    }
)
"""The commands that run on the connection: every function with an upper-case name in the modules above.

Each function takes the connection and the command's arguments. If it returns a coroutine, the connection's later
commands wait until that is done.
"""
BEFORE_AUTH = frozenset((b"AUTH", b"HELLO", b"QUIT", b"RESET"))
NEVER_QUEUED = frozenset((b"MULTI", b"EXEC", b"DISCARD", b"WATCH", b"QUIT", b"RESET"))
"""These run at once even after MULTI."""
WITH_SUBCOMMANDS = frozenset(b"CLIENT COMMAND CONFIG FUNCTION MEMORY OBJECT PUBSUB SCRIPT XGROUP XINFO".split())
WHILE_SUBSCRIBED = frozenset(
    (
        b"SUBSCRIBE",
        b"UNSUBSCRIBE",
        b"PSUBSCRIBE",
        b"PUNSUBSCRIBE",
        b"SSUBSCRIBE",
        b"SUNSUBSCRIBE",
        b"PING",
        b"QUIT",
        b"RESET",
    )
)
"""The only commands that a RESP2 client may send while it has subscriptions."""
PIPELINED = frozenset(
    {name for name, spec in PUBLIC.items() if spec.blocking is None} | atomic.SCRIPTS | atomic.WHOLE_DATABASE
)
"""A run of these commands goes to a durable database as one request."""
OPERATION_NAMES = MappingProxyType({name: name.decode() for name in PIPELINED})
"""The name under which the metrics count each of these commands, decoded in advance."""
NEVER_SENT = b"-"
"""Stands for the reply to a command whose connection has been dropped."""
PIPELINE_COMMANDS_MAX = 1000
PIPELINE_BYTES_MAX = MIB


class Dispatcher:
    """Starts the commands of one client."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._stream = connection.stream
        self._engine = connection.engine
        self._hook = connection.hook
        self._credential_lookup: asyncio.Future[None] | None = None
        """Loads the credential that the held command logs in with."""

    def fast_path_context(self) -> Context | None:
        """Return the context for the fast path, or None if commands must be dispatched one by one.

        The fast path serves the cluster's owner in a distributed database, outside MULTI and Pub/Sub, while no fault
        rule is set and nothing is traced, monitored, tracked or muted.
        """
        connection = self._connection
        if self._hook.is_active or connection.credential is not None or connection.clients.monitors.unread:
            return None
        if connection.tracker is not None or connection.muting is not None:
            return None
        is_ordinary = (
            connection.authenticated
            and connection.queued is None
            and connection not in connection.channels.subscriptions
        )
        return connection.context if is_ordinary and not connection.is_quitting and not connection.durable else None

    def handle_command(self, args: list[bytes]) -> Reply | None:
        """Start a command, and return its reply or its error.

        Returns None if the command has no reply, is muted, is held to be handled again later, follows QUIT, or is the
        valid `PEER` with which another node opens its connection.
        """
        connection = self._connection
        if connection.is_quitting:
            return None
        name = args[0].upper()
        if name == b"PEER" and len(args) == 3:
            return self._become_peer(*args[1:])
        if not connection.may_log_in:
            connection.close_after_reply()
            return b"-ERR the cluster does not serve redis; enable it with `tenfold up --protocols`\r\n"
        if name in BEFORE_AUTH and self._hold_for_credential(name, args):
            return None
        if connection.tracker is not None:
            self._track(connection.tracker, args)
        muting = connection.muting
        try:
            reply = self._dispatch_observed(name, args) if self._hook.is_active else self._dispatch(name, args)
        except RedisError as failure:
            reply = encode(failure, RESP2)
        return reply if muting is None else self._muted(muting, name, reply)

    def _muted(self, muting: Muting, name: bytes, reply: Reply | None) -> Reply | None:
        """Return what remains of the reply to a command that was started under `muting`."""
        if self._connection.muting is None:  # The command has turned replies on again.
            return reply
        has_set_muting = name == b"CLIENT" and reply is None  # All its other subcommands have a reply.
        if muting is Muting.NEXT and not has_set_muting:
            self._connection.muting = None
        return mute(reply)

    def _track(self, tracker: Tracker, args: list[bytes]) -> None:
        """Track the keys that a command is about to read."""
        tracker.note_command(args, self._connection.queued)
        if tracker.is_full:  # Later, because these invalidations too must follow the command's reply.
            invalidations = self._engine.env.host.parts[Invalidations]
            asyncio.get_running_loop().call_soon(invalidations.evict_oldest_keys, self._connection, tracker)

    def _hold_for_credential(self, name: bytes, args: list[bytes]) -> bool:
        """Hold an AUTH or HELLO until this node has loaded the user's credential, and return whether it is held.

        A command is held once. When it is handled again, it goes ahead even if the user does not exist.
        """
        user = access.login_user_name(name, args)
        if self._credential_lookup is not None:  # The command has been held, and the lookup is done.
            self._credential_lookup = None
            return False
        if not self._hook.credentials.may_be_uncached(user):
            return False
        self._credential_lookup = asyncio.ensure_future(self._load_credential(user))
        self._stream.hold(args, self._credential_lookup)
        return True

    async def _load_credential(self, user: str) -> None:
        """Load a credential into this node's table. The connection is closed if the store is unavailable."""
        try:
            await self._hook.credentials.find(user)
        except Unavailable:
            self._connection.close()  # Clients connect again, whereas they would not repeat a login after WRONGPASS.

    def _dispatch_observed(self, name: bytes, args: list[bytes]) -> Reply | None:
        """Start a command, with a ticket if a rule or an observer concerns it. Raises RedisError.

        Commands that are only watched stay in the pipeline to a durable database, so that they still share a commit.
        """
        request = self._describe(args)
        if request is None:
            return self._dispatch(name, args)
        if (
            self._connection.durable
            and not self._hook.may_intercept(request)
            and self._as_pipeline_command(args) is not None
        ):
            return self._dispatch(name, args)
        if not self._hook.concerns(request):
            return self._dispatch(name, args)
        ticket = Ticket(self._hook, request, self._connection.origin)
        try:
            self._look_up_and_check(name, args)
        except RedisError as refusal:
            ticket.report(partial(trace.summarize, args, encode(refusal, RESP2)))
            raise
        return self._engine.env.spawn_reply(self._run_with_ticket(ticket, name, args))

    async def _run_with_ticket(self, ticket: Ticket, name: bytes, args: list[bytes]) -> bytes:
        """Take a command through the two points of the request pipeline. The commands behind it wait."""
        connection = self._connection
        counter = self._hook.counters[ticket.request.operation]
        with ticket, suppress(Dropped):
            try:
                if rejection := await ticket.before(
                    partial(trace.detail, args, connection.queued or (), connection.context.db)
                ):
                    counter.record(0.0, errors=1)  # It did not run, so it took no time.
                    raise self._reject_command(name, rejection)
                reply = await effects.run_under_faults(connection, ticket, args, self._run_alone)
                self._engine.holdings.note_pending_entries(connection.context.db, args, reply)
            except RedisError as failure:
                reply = encode(failure, RESP2)
            await ticket.after(partial(trace.summarize, args, reply))
            if ticket.cut_mode:
                reset_on_close(self._stream.transport, ticket.cut_mode)
                connection.close_after_reply()
                return reply[: len(reply) // 2]
            return reply
        counter.errors += 1
        connection.close()
        return NEVER_SENT

    async def _run_alone(self, args: list[bytes]) -> bytes:
        started = self._dispatch(args[0].upper(), args, is_alone=True)
        assert started is not None, "every declared operation has a reply"
        self._stream.tally.open_window()
        return await wait_for_reply(started)

    def _describe(self, args: list[bytes]) -> Request | None:
        """Return a command as rules see it, or None if it is no declared operation. A transaction is one, at EXEC."""
        connection = self._connection
        if not connection.authenticated or (connection.queued is not None and args[0].upper() != b"EXEC"):
            return None
        request = faults.describe(self._hook, args, connection.queued or ())
        return request if request.operation in self._hook.operations else None

    def _reject_command(self, name: bytes, fault: Rule) -> RedisError:
        """Reject a command, and return the injected error."""
        failure = faults.injected_error(fault)
        if name != b"EXEC" or self._connection.queued is None:
            return failure
        transactions.DISCARD(self._connection)
        return faults.aborted_transaction(failure)

    def _dispatch(self, name: bytes, args: list[bytes], *, is_alone: bool = False) -> Reply | None:
        """Check that the client may send a command now, and start it. Raises RedisError.

        After MULTI, the command is only queued. Otherwise it runs as a blocking command, in a pipeline to a durable
        database, in the engine, or on the connection, whichever applies first. With `is_alone`, no later command joins
        its pipeline.

        Returns None if the command has no reply of its own, as with SUBSCRIBE, which pushes its confirmations.
        """
        connection = self._connection
        if not connection.authenticated and name not in BEFORE_AUTH:
            raise authentication_required()
        spec = self._look_up_and_check(name, args)
        self._stream.command_count += 1
        self._stream.last_command = args[:2] if name in WITH_SUBCOMMANDS else (name,)
        if spec.name in self._hook.operations:
            self._stream.uncounted.append(spec.name)  # The metrics count these names later, in bulk.
        if connection.queued is not None and name not in NEVER_QUEUED:
            connection.queued.append(args)
            return b"+QUEUED\r\n"
        if (
            connection.context.proto == RESP2
            and name not in WHILE_SUBSCRIBED
            and connection.channels.subscriptions_of(connection)
        ):
            raise error(
                f"Can't execute '{spec.name.lower()}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / "
                "RESET are allowed in this context"
            )
        if connection.clients.monitors.unread:
            is_alone = True
            for executed in [*(connection.queued or ()), args] if name == b"EXEC" else [args]:
                connection.clients.monitors.record(connection.context.db, connection.address("peername"), executed)
        if spec.blocking is not None:
            return blocking.start(connection, spec, args)
        if connection.durable and (first := self._as_pipeline_command(args)) is not None:
            if is_alone or connection.muting is Muting.NEXT:
                return self._engine.env.start_reply(connection.session.command(connection.context, *first))
            tickets = [self._watch(args)] if self._hook.is_active else []
            return self._engine.env.start_reply(self._run_pipeline(self._read_pipeline(first, tickets), tickets))
        if name in PUBLIC:
            return self._engine.router.serve(connection.context, args)
        # The command is one of CONNECTION_COMMANDS.
        reply: Reply | Coroutine[None, None, bytes] | None = spec.function(connection, *args[1:])
        return self._engine.env.spawn_reply(reply) if asyncio.iscoroutine(reply) else reply

    def _look_up_and_check(self, name: bytes, args: list[bytes]) -> Command:
        """Return the command that `args` calls, after checking its arity, the client's rights and its use in MULTI.

        Raises RedisError, which also makes the EXEC of an open transaction fail.
        """
        connection = self._connection
        spec = PUBLIC.get(name) or CONNECTION_COMMANDS.get(name)
        try:
            if spec is None:
                raise unknown_command(args)
            spec.check_arity(args)
            if connection.credential is not None:
                access.authorize(self._hook, connection.credential, name, args)
            if connection.queued is not None and name not in NEVER_QUEUED:
                self._check_queueable(name)
        except RedisError:
            connection.queue_failed = True
            raise
        return spec

    def _check_queueable(self, name: bytes) -> None:
        """Raise RedisError if a command cannot be part of a transaction in the selected database."""
        if name not in atomic.ARITY:  # This table lists every command that a transaction may contain.
            raise error(f"Command not allowed inside a transaction: {printable(name)}")
        if name in atomic.WHOLE_DATABASE and not self._connection.durable:
            raise error(f"{printable(name)} inside a transaction needs a durable database")

    def _as_pipeline_command(self, args: ParsedRequest) -> list[bytes] | None:
        """Return a request in the form in which a durable database takes it, or None if it needs other handling.

        That is so if the request is empty, is not in PIPELINED, lacks a right, or calls a script that this node
        does not know. A call of a known script or function is returned as an EVAL with its source.
        """
        connection = self._connection
        if not args:
            return None
        name = args[0].upper()
        if name not in PIPELINED or not atomic.has_valid_arity(name, args):
            return None
        if connection.credential is not None and not access.is_allowed(self._hook, connection.credential, name, args):
            return None
        return connection.scripts.resolve(args) if name in atomic.SCRIPTS else args

    def _read_pipeline(self, first: list[bytes], tickets: list[Ticket]) -> list[list[bytes]]:
        """Return `first` and the commands directly behind it, up to a limit or to one that needs other handling.

        If `tickets` has the ticket of `first`, those of the others are added.
        """
        commands = [first]
        size = sum(map(len, first))
        while len(commands) < PIPELINE_COMMANDS_MAX and size < PIPELINE_BYTES_MAX:
            if (args := self._stream.next_command()) is False:  # No further request is complete.
                break
            next_args = self._as_pipeline_command(args)
            if next_args is None or (tickets and self._hook.may_intercept(faults.describe(self._hook, args))):
                self._stream.backlog.appendleft(args)
                break
            if tickets:
                tickets.append(self._watch(args))
            if self._connection.tracker is not None:
                self._track(self._connection.tracker, args)
            commands.append(next_args)
            size += sum(map(len, next_args))
        return commands

    def _watch(self, args: list[bytes]) -> Ticket:
        return Ticket(self._hook, faults.describe(self._hook, args), self._connection.origin)

    async def _run_pipeline(self, commands: list[list[bytes]], tickets: list[Ticket]) -> bytes:
        """Send commands to a durable database, and return their concatenated replies.

        The commands that the database leaves unanswered return to the backlog. If the whole request fails, every
        command gets that error.
        """
        connection = self._connection
        try:
            replies = await connection.session.pipeline(connection.context, commands)
        except RedisError as failure:
            replies = [encode(failure, RESP2)] * len(commands)
        for position, ticket in enumerate(tickets[: len(replies)]):
            if ticket.is_traced:
                args = commands[position]
                ticket.report(
                    partial(trace.summarize, args, replies[position]), trace.detail(args, (), connection.context.db)
                )
        if len(replies) > 1:  # `_dispatch` has already recorded the first command for the metrics.
            self._stream.uncounted += [OPERATION_NAMES[args[0].upper()] for args in commands[1 : len(replies)]]
            self._stream.tally.open_window()
            self._stream.command_count += len(replies) - 1
            self._stream.last_command = commands[len(replies) - 1][:1]
        self._stream.backlog.extendleft(reversed(commands[len(replies) :]))
        return b"".join(replies)

    def _become_peer(self, secret: bytes, recipient: bytes) -> bytes | None:
        """Handle `PEER secret recipient`, by which another node switches this connection to the protocol of nodes.

        Returns None on success. Returns an error reply if `recipient` is not this node, if `secret` is not the
        cluster's, or if the cluster spans several hosts (it has `peer_streams`), whose nodes use a separate port.
        """
        connection = self._connection
        if recipient != self._engine.env.host.node.config.node_address.recipient.encode():
            connection.is_quitting = True  # The commands that follow must not run as those of a client.
            return f"-{WRONG_NODE}\r\n".encode()
        if self._engine.links.peer_streams is not None or not hmac.compare_digest(secret, self._engine.env.secret):
            return b"-WRONGPASS\r\n"
        transport = self._stream.transport
        if secret and not is_own_user(*(transport.get_extra_info(end) or () for end in ("peername", "sockname"))):
            # Nodes run as the cluster's user and keep their links through a rotation. Anybody else has only the secret.
            self._hook.credentials.cluster_secret.add_listener(transport.abort)
        peer = PeerConnection(self._engine, self._stream.hand_over())
        peer.connection_made(transport)
        connection.clients.connections.pop(connection.id, None)
        transport.set_protocol(peer)
        peer.data_received(b"")  # Handles what arrived together with the greeting.
        return None
