"""A complete protocol in one folder: counters, with one line for each request and each reply.

A client first sends `USER SECRET`, and then `ADD NAME` or `SHOW NAME`. The reply is the count, or `ERROR CODE`.
"""

from functools import partial
from typing import NamedTuple

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.node.faults.hook import INJECTED
from tenfold.node.faults.pipeline import Failure, Pipeline
from tenfold.node.protocols.endpoints.stream_server import StreamConnection, StreamServer


class Call(NamedTuple):
    operation: str
    name: str
    credential: Credential | None


async def open_endpoint(endpoints, sockets):
    counters = Counters(endpoints.hook("toy"), await endpoints.client())
    return await StreamServer(partial(Connection, counters, endpoints.settings)).listen(sockets)


class Counters(Pipeline[Call, int]):
    def __init__(self, hook, client):
        self.hook = hook
        self._kv = client.kv

    def operation_of(self, call):
        return call.operation

    async def admit(self, call):
        if call.operation not in self.hook.operations:
            raise invalid("operation", "must be ADD or SHOW")
        if call.credential is not None:
            self.hook.authorize(call.credential, call.operation, [call.name])

    def describe(self, call):
        return self.hook.describe(call.operation, [call.name])

    async def run(self, call):
        if call.operation == "ADD":
            await self._kv.increment(f"toy/{call.name}")
        entry = await self._kv.get(f"toy/{call.name}")
        return 0 if entry is None else int(entry.value)

    def injected_error(self, call, rule):
        return TenfoldError(Code.UNAVAILABLE, INJECTED)

    def failure_for(self, call, error):
        code = error.code if isinstance(error, TenfoldError) else Code.INTERNAL
        return Failure(TenfoldError(code), code.name, str(error), is_server_failure=code >= Code.OVERLOADED)


class Connection(StreamConnection):
    def __init__(self, counters, settings, reader, writer):
        super().__init__(reader, writer)
        self._counters = counters
        self._settings = settings

    async def serve(self):
        user, secret = await self._read_words()
        try:
            credential = await self._counters.hook.credentials.log_in(user, secret, self._settings.secret)
        except TenfoldError:
            return
        self.revocation.follow(credential or self._counters.hook.credentials.cluster_secret)
        while True:
            call = Call(*await self._read_words(), credential)
            try:
                reply = await self._counters.serve(call, self.writer.transport)
            except TenfoldError as error:
                reply = f"ERROR {error.code.name}"
            self.writer.write(f"{reply}\n".encode())
            await self.writer.drain()

    async def _read_words(self):
        first, _, second = (await self.reader.readuntil()).decode(errors="replace").strip().partition(" ")
        return first, second
