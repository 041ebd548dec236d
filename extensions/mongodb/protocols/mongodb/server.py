"""Accepts MongoDB's connections, and passes each command through the login and the request pipeline to its handler.

A connection runs one command at a time, as in MongoDB. It is closed for a message whose length or opcode is invalid.
"""

import asyncio
import math
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from functools import partial

import structlog

from tenfold.cluster.access.grants import Right
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.mongodb.engine.cluster_time import OperationTime
from tenfold.extensions.mongodb.engine.cursors import Cursors, is_change_stream, time_limit_exceeded
from tenfold.extensions.mongodb.engine.language.errors import ErrorCode, MongoError
from tenfold.extensions.mongodb.engine.language.values import Document
from tenfold.extensions.mongodb.engine.router import CommitTimeout, Router
from tenfold.extensions.mongodb.protocols.mongodb import errors, faults, trace, transactions, wire
from tenfold.extensions.mongodb.protocols.mongodb.collection_options import OPTION_COMMANDS
from tenfold.extensions.mongodb.protocols.mongodb.command import SERVICE, Activity, Command, Handler
from tenfold.extensions.mongodb.protocols.mongodb.handshake import HANDSHAKE_COMMANDS, HELLO_COMMANDS, hello
from tenfold.extensions.mongodb.protocols.mongodb.login import LOGIN_COMMANDS, Login
from tenfold.extensions.mongodb.protocols.mongodb.reads import READ_COMMANDS
from tenfold.extensions.mongodb.protocols.mongodb.schema import SCHEMA_COMMANDS
from tenfold.extensions.mongodb.protocols.mongodb.status import STATUS_COMMANDS
from tenfold.extensions.mongodb.protocols.mongodb.transactions import TRANSACTION_COMMANDS
from tenfold.extensions.mongodb.protocols.mongodb.writes import WRITE_COMMANDS
from tenfold.node.faults.details import (
    Details,
    Outcome,
)
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.pipeline import Failure, Pipeline
from tenfold.node.faults.table import Request as HookRequest
from tenfold.node.faults.ticket import Dropped, Ticket
from tenfold.node.protocols.endpoints.stream_server import StreamConnection, StreamServer

HANDLERS: Mapping[str, Handler] = {
    **READ_COMMANDS,
    **WRITE_COMMANDS,
    **SCHEMA_COMMANDS,
    **OPTION_COMMANDS,
    **STATUS_COMMANDS,
    **TRANSACTION_COMMANDS,
}
CONTINUING_COMMANDS = ("getMore", "killCursors", *TRANSACTION_COMMANDS)
"""These commands need no right, because a cursor or a transaction serves only the user who opened it."""

log = structlog.get_logger("mongodb")


class MongoServer(StreamServer["Connection"], Pipeline[Command, Document]):
    """What the connections of one node share."""

    read_buffer_bytes = 1024 * 1024

    def __init__(
        self,
        router: Router,
        cursors: Cursors,
        hook: RequestHook,
        settings: ProtocolSettings,
        replication_factor: Callable[[], int],
    ) -> None:
        self._replication_factor = replication_factor
        self.router = router
        self.cursors = cursors
        self.hook = hook
        self.settings = settings
        self.activity = Activity()
        super().__init__(partial(Connection, self))

    def operation_of(self, call: Command) -> str:
        return call.operation

    async def admit(self, call: Command) -> None:
        """Check a command's name, fields and rights."""
        if call.name not in HANDLERS:
            message = f"no such command: '{call.name}' is unknown, or Tenfold does not support it"
            raise MongoError(ErrorCode.COMMAND_NOT_FOUND, message)
        self.activity.commands[call.name] += 1
        known = HANDLERS[call.name].fields
        call.check_fields(call.document if known is None else known)
        call.check_acknowledgements(self._replication_factor())
        self._authorize(call, _resources_of(call))

    async def run(self, call: Command) -> Document:
        """Run a command until its `maxTimeMS` has passed, or until one of its commits takes longer than `wtimeout`.

        The first limit raises TimeoutError, and the second returns a reply with a `writeConcernError`. As in MongoDB,
        `wtimeout` limits the wait for replication and not the duration of a large write. After either limit, a write
        may still take effect.
        """
        if (commit_timeout_s := call.commit_timeout_s) is not None:
            call.router = call.router.with_commit_timeout(commit_timeout_s)
        await faults.lag_reads(call)
        try:
            async with _time_limit_of(call):
                return await transactions.run_command(call, HANDLERS[call.name])
        except CommitTimeout:
            message = "waiting for replication timed out; the write may or may not have been applied"
            timeout = {"code": ErrorCode.WRITE_CONCERN_FAILED.value, "errmsg": message, "errInfo": {"wtimeout": True}}
            return {"n": 0, "writeConcernError": timeout}

    async def run_when_released(self, call: Command, ticket: Ticket) -> Document:
        """Let `maxTimeMS` cover an injected delay. The gate holds a command as the network would, outside that time."""
        try:
            async with nullcontext() if ticket.is_gated else _time_limit_of(call):
                return await super().run_when_released(call, ticket)
        except (MongoError, TimeoutError) as error:
            if call.is_in_transaction and await faults.has_committed_despite(call, error):
                return {}
            raise

    def needs_seat(self, call: Command) -> bool:
        """Exempt the long poll of a change stream, and the commands that release what a client holds."""
        cursor_id = call.document.get("getMore")
        is_long_poll = isinstance(cursor_id, int) and is_change_stream(cursor_id)
        return not is_long_poll and call.name not in ("killCursors", "abortTransaction") and super().needs_seat(call)

    def failure_for(self, call: Command, error: Exception) -> Failure:
        if isinstance(error, TenfoldError):
            is_write = self.hook.operations[call.operation].is_write
            error = errors.from_cluster_error(error, is_write=is_write, is_retryable="txnNumber" in call.document)
        elif isinstance(error, TimeoutError):
            error = time_limit_exceeded()
        if isinstance(error, MongoError):
            transactions.add_retry_label(call, error)
            return Failure(error, error.code_name, error.message, error.code in errors.SERVER_FAILURES)
        return Failure(error, "InternalError", type(error).__name__, is_server_failure=True)

    def describe(self, call: Command) -> HookRequest:
        return self.hook.describe(call.operation, _resources_of(call))

    async def traits(self, call: Command) -> Mapping[str, bool]:
        return faults.traits_of(call)

    def fail_after_effect(self, call: Command, rule: Rule, reply: Document) -> Document:
        return reply | faults.write_concern_error(call, rule)

    def injected_error(self, call: Command, rule: Rule) -> MongoError:
        return errors.injected_error(rule, is_retryable="txnNumber" in call.document)

    def detail(self, call: Command) -> Details:
        return trace.detail(call, "".join(_resources_of(call)))

    def summarize(self, call: Command, reply: Document) -> Outcome:
        if call.output_stage is not None:  # Its cursor is always empty, which does not mean that it wrote nothing.
            return Outcome("results written")
        return trace.summarize(reply)

    def _authorize(self, command: Command, resources: list[str]) -> None:
        """Raise PermissionDenied unless the client has the command's right on the names in `resources`.

        A listing has no resources, and needs the right to read anything at all. The cluster's owner and the commands
        on cursors and transactions are not checked.
        """
        if command.credential is None or command.name in CONTINUING_COMMANDS:
            return
        if resources:
            self.hook.authorize(command.credential, command.operation, resources)
        else:
            command.credential.require_some(Right.READ, SERVICE)


def _resources_of(command: Command) -> list[str]:
    find_resource = HANDLERS[command.name].resource
    return [] if find_resource is None else [find_resource(command)]


def _time_limit_of(command: Command) -> asyncio.Timeout:
    time_limit_s = command.time_limit_s
    return asyncio.timeout(None if time_limit_s == math.inf else time_limit_s)


class Connection(StreamConnection):
    """One connection of a client."""

    def __init__(self, server: MongoServer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(reader, writer)
        self._server = server
        self._login = Login(server.settings, server.hook.credentials)
        server.activity.accepted_connections += 1
        self._number = server.activity.accepted_connections

    async def serve(self) -> None:
        self._server.activity.open_connections += 1
        try:
            while await self._serve_message():
                await self.writer.drain()
        finally:
            self._server.activity.open_connections -= 1

    async def _serve_message(self) -> bool:
        """Read and answer one message. Return False if the connection must be closed."""
        header = await self.reader.readexactly(wire.HEADER.size)
        size, request_id, _, opcode = wire.HEADER.unpack(header)
        size_max = wire.MESSAGE_BYTES_MAX if self._login.is_complete else wire.LOGIN_MESSAGE_BYTES_MAX
        if opcode not in (wire.OP_MSG, wire.OP_QUERY) or not wire.HEADER.size < size <= size_max:
            return False
        payload = await self.reader.readexactly(size - wire.HEADER.size)
        activity = self._server.activity
        activity.requests += 1
        activity.received_bytes += size
        operation_time = OperationTime()
        reply = await self._reply_to(opcode, header, payload, operation_time) | operation_time.reply_fields()
        if wire.expects_reply(opcode, payload) and not self.writer.is_closing():
            encoded = wire.encode_reply(opcode, request_id, reply)
            activity.sent_bytes += len(encoded)
            self.writer.write(encoded)
        return not self.writer.is_closing()

    async def _reply_to(self, opcode: int, header: bytes, payload: bytes, operation_time: OperationTime) -> Document:
        """Parse and run a message, and return its reply, which may be an error reply. Raises Dropped."""
        try:
            reply = await self._respond(wire.parse_request(opcode, header, payload), operation_time)
            return reply | {"ok": 1.0}
        except MongoError as error:
            return errors.error_reply(error)
        except Dropped:
            raise
        except Exception as error:  # A bug in a handler fails only this command.
            log.error("command failed", exc_info=error)
            return errors.error_reply(MongoError(ErrorCode.INTERNAL_ERROR, f"{type(error).__name__}; see node.log"))

    async def _respond(self, request: wire.Request, operation_time: OperationTime) -> Document:
        """Return the reply without `ok`. Until the login is complete, only handshake and login commands are allowed."""
        router = self._server.router.timed_by(operation_time)
        command = Command(request, self._login.credential, router, self._server.cursors, self._server.activity)
        if command.name in HELLO_COMMANDS:
            return hello(command, self._number)
        if command.name in HANDSHAKE_COMMANDS:
            return HANDSHAKE_COMMANDS[command.name](command)
        if command.name == "connectionStatus":
            return self._login.describe(command)
        if command.name in LOGIN_COMMANDS:
            return await self._continue_login(command)
        if not self._login.is_complete:
            message = f"the command {command.name} requires authentication; `tenfold env` prints MONGODB_URI"
            raise MongoError(ErrorCode.UNAUTHORIZED, message)
        return await self._server.serve(command, self.writer.transport)

    async def _continue_login(self, command: Command) -> Document:
        """Answer one step of the login. Revoking its credential ends the connection."""
        try:
            reply = await self._login.respond(command)
        except TenfoldError as error:
            raise errors.from_cluster_error(error, is_write=False, is_retryable=False) from None
        self.revocation.follow(self._login.credential or self._server.hook.credentials.cluster_secret)
        return reply
