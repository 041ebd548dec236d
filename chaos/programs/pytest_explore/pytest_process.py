"""pytest's process as the explorer sees it: the other end of two connections, and the only actor of every run."""

from __future__ import annotations

import asyncio
import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import msgspec

from tenfold.chaos.programs.in_process.pytest_plugin.messages import (
    Interrupt,
    Origin,
    Phase,
    Probe,
    Stop,
    encode,
    parse,
)
from tenfold.chaos.programs.pytest_explore.recording import PROCESS
from tenfold.chaos.programs.pytest_explore.transactions import Transactions
from tenfold.chaos.programs.runtime.attribution import is_from_other_process
from tenfold.chaos.programs.runtime.threads import threads_below
from tenfold.proto.gen.trace_pb2 import TracedRequest

PROBE_TIMEOUT_S = 2.0
LINE_BYTES_MAX = 1 << 28


class Stopped(Exception):
    """pytest has been interrupted, and waits for the results so far."""


class PytestProcess:
    """Its requests are spared unless the body of a test is running."""

    name = process = PROCESS
    failure = ""
    is_ready = True

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, probe: socket.socket) -> None:
        self.phase = Phase.FIXTURE
        self.has_changed_data = False
        """Whether a request may have had a lasting effect since this was last cleared."""
        self.transactions = Transactions()
        self.origins: dict[int, Origin] = {}
        """By the id of the request, for the current run."""
        self.shared_setup_s = 0.0
        """For how long the current run has set up shared fixtures."""
        self._entered_s = 0.0
        self.before_request: Callable[[TracedRequest], None] | None = None
        self._reader = reader
        self._writer = writer
        self._probe = probe
        self._probe_lines = probe.makefile("rb")
        self._is_answer_overdue = False
        self._is_of_child: dict[str, bool] = {}  # by the connections of the current run

    @classmethod
    async def connect(cls, control_descriptor: int, probe_descriptor: int) -> PytestProcess:
        control, probe = socket.socket(fileno=control_descriptor), socket.socket(fileno=probe_descriptor)
        control.set_inheritable(False)
        probe.set_inheritable(False)
        probe.setblocking(True)
        return cls(*await asyncio.open_unix_connection(sock=control, limit=LINE_BYTES_MAX), probe)

    def send(self, message: object) -> None:
        self._writer.write(encode(message))

    async def receive(self) -> Any:
        """Raises EOFError if pytest has ended, and Stopped."""
        message = _decode(await self._reader.readline())
        if isinstance(message, Stop):
            raise Stopped
        return message

    async def exchange(self, message: object) -> Any:
        self.send(message)
        return await self.receive()

    def begin_run(self) -> None:
        self.phase = Phase.FIXTURE
        self.origins = {}
        self._is_of_child = {}
        self.shared_setup_s = 0.0

    def enter(self, phase: Phase) -> None:
        now_s = time.monotonic()
        if self.phase is Phase.SHARED_FIXTURE:
            self.shared_setup_s += now_s - self._entered_s
        self.phase, self._entered_s = phase, now_s

    def interrupt(self) -> None:
        self._probe.sendall(encode(Interrupt()))

    def sender_of(self, message: TracedRequest) -> PytestProcess | None:
        # A read counts too, because a SELECT can call a function that writes.
        self.has_changed_data |= not message.is_housekeeping and not message.in_transaction
        self.transactions.note(message, is_in_body=self.phase is Phase.BODY)
        if self.phase is not Phase.BODY:
            return None
        if not message.is_housekeeping:
            port = message.client.rpartition(":")[2]
            if message.pid or message.client not in self._is_of_child:
                self._is_of_child[message.client] = is_from_other_process(message, os.getppid())
            probe = Probe(
                int(port) if port.isdecimal() else 0, len(self.origins) + 1, self._is_of_child[message.client]
            )
            self.origins[message.id] = self._ask(probe)
            if self.before_request is not None:
                self.before_request(message)
        return self

    def _ask(self, probe: Probe) -> Origin:
        """Ask pytest's process. It cannot answer while a client waits for its reply without releasing the GIL."""
        if self._is_answer_overdue:
            if not self._has_answer(0.0):
                return Origin(number=probe.number)
            self._probe_lines.readline()
        self._probe.sendall(encode(probe))
        self._is_answer_overdue = not self._has_answer(PROBE_TIMEOUT_S)
        return Origin(number=probe.number) if self._is_answer_overdue else _decode(self._probe_lines.readline())

    def _has_answer(self, timeout_s: float) -> bool:
        return bool(select.select([self._probe], [], [], timeout_s)[0])

    def is_busy(self) -> bool:
        return self.phase is Phase.BODY and any(
            thread.is_running for thread in threads_below(os.getppid(), os.getpid())
        )

    def is_concurrent(self) -> bool:
        return False  # pytest always has several threads, so the runner counts those that send requests.

    def killed(self) -> AbstractAsyncContextManager[None]:
        raise AssertionError("no plan for a test has a crash")


def _decode(line: bytes) -> Any:
    if not line.endswith(b"\n"):
        raise EOFError
    message_class, fields = parse(line)
    return msgspec.convert(fields, message_class)
