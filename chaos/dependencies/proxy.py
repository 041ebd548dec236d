"""What the HTTP proxy and the TCP proxy share: a request pipeline of their own, as a node has for each protocol."""

from __future__ import annotations

import asyncio
import secrets
import socket
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from dataclasses import replace
from functools import partial

import msgspec
import structlog

from tenfold.chaos.dependencies.dependency import CATALOGUE, TCP_OPERATION, Dependency
from tenfold.chaos.gating.driver import Driver
from tenfold.client.dump import Record
from tenfold.cluster.faults.hits import Hit
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.formats.http_origin import is_foreign
from tenfold.cluster.local.cluster_file import HOST
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.table import FaultTable
from tenfold.node.faults.ticket import Origin, Ticket
from tenfold.node.protocols.endpoints.own_user import OwnUserOnly
from tenfold.proto.gen.trace_pb2 import GateDecision, TraceEvent


class Proxy(ABC):
    """Serves one dependency during one run, and is a `Gate`. Traces and hits have its name as their protocol."""

    def __init__(self, name: str, dependency: Dependency) -> None:
        self.name = name
        self.dependency = dependency
        self.request_count = 0
        self.write_count = 0
        self.records: list[Record] = []
        """The dependency's data, which only a stub knows."""
        self._hook = RequestHook(CATALOGUE, FaultTable(name, structlog.wrap_logger(structlog.ReturnLogger())))
        self._decisions: asyncio.Queue[GateDecision] = asyncio.Queue()
        self._handlers: set[asyncio.Task[object]] = set()

    @abstractmethod
    def serving(self, listener: socket.socket) -> AbstractAsyncContextManager[None]:
        """Serve the socket during the block. Then close it, and end all requests."""

    async def _listen(self, listener: socket.socket, factory: Callable[[], asyncio.Protocol]) -> asyncio.Server:
        """Accept the connections of this process's user, and close those of the host's other users."""
        return await asyncio.get_running_loop().create_server(partial(OwnUserOnly, factory), sock=listener)

    def _is_foreign(self, header: Callable[[str], str | None]) -> bool:
        """Return whether an HTTP request names another host than loopback or the upstream, or comes from its page."""
        return is_foreign(header, [self.dependency.url.hostname or HOST])

    @contextmanager
    def _handling(self) -> Iterator[None]:
        """Let `_cancel_handlers` cancel the current task during the block."""
        task = asyncio.current_task()
        assert task is not None
        self._handlers.add(task)
        try:
            yield
        finally:
            self._handlers.discard(task)

    async def _cancel_handlers(self) -> None:
        for task in self._handlers:
            task.cancel()
        await asyncio.gather(*self._handlers, return_exceptions=True)

    def _ticket(self, method: str, resources: Sequence[str], transport: asyncio.WriteTransport) -> Ticket:
        request = self._hook.describe(method, resources)._replace(traits=("no upgrade",))
        self.request_count += 1
        self.write_count += request.is_write
        return Ticket(self._hook, request, Origin.of(transport))

    def _operation_name(self, method: str) -> str:
        return method if self.dependency.is_http else TCP_OPERATION

    # -- rules, for `chaos test` ---------------------------------------------------------------------------------------

    def add_rule(self, rule: Rule) -> str:
        """Put a rule into effect, and return its new id."""
        rule = replace(rule, id=secrets.token_hex(8))
        self._hook.table.add(rule)
        return rule.id

    async def remove_rule(self, rule_id: str) -> None:
        self._hook.table.remove(rule_id)

    def heal(self) -> None:
        for rule_id in list(self._hook.table.entries):
            self._hook.table.remove(rule_id)

    def hits(self) -> list[Hit]:
        return [
            msgspec.structs.replace(hit, protocol=self.name, operation=self._operation_name(hit.operation))
            for hit in self._hook.table.hits
        ]

    # -- the gate, for plans -------------------------------------------------------------------------------------------

    def decide(self, decision: GateDecision) -> None:
        self._decisions.put_nowait(decision)

    async def expire(self, request_ids: Sequence[int]) -> Sequence[str]:
        return ()  # A proxy cannot know what a request has acquired.

    @asynccontextmanager
    async def gated(self, driver: Driver) -> AsyncIterator[None]:
        """Let the driver's scheduler decide about every request during the block."""
        events = self._hook.tracer.gate(self._read_decisions(), None)
        await anext(events)  # The first event says that the gate is in place.
        task = asyncio.create_task(self._pass_events(events, driver))
        try:
            yield
            if task.done():
                task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def _read_decisions(self) -> AsyncIterator[GateDecision]:
        while True:
            yield await self._decisions.get()

    async def _pass_events(self, events: AsyncIterator[TraceEvent], driver: Driver) -> None:
        async for event in events:
            if event.HasField("request"):
                event.request.protocol = self.name
                event.request.operation = self._operation_name(event.request.operation)
                driver.on_request(self, event.request)
            else:
                driver.on_reply(self, event.reply)
