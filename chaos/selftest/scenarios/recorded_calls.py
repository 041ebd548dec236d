"""Records the calls of a trial in the history, and reads them back as the evidence of its result.

A call is an `invoke` event of the process `PROBE` and at most one completion, which share the numbers `trial` and
`call`. `f` is the method, such as `kv.put`, and `key` its first argument. `value` shows the other arguments in the
invocation, and the result in the completion. The calls of a trial may overlap.
"""

from __future__ import annotations

import asyncio
import inspect
import itertools
import re
import reprlib
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

from tenfold.chaos.selftest.history import PROBE, Event, Operation, Recorder
from tenfold.chaos.selftest.workloads.generic.redis_pool import redis_pool
from tenfold.client.cache.connection import Connection, RedisCommand, RedisReply
from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError

R = TypeVar("R")

SHOWN_CHARACTERS_MAX = 200
SHOWN_ELEMENTS_MAX = 1000
WITNESS_CALLS_MAX = 8


class CallRecorder:
    """Records the calls of the trial with this number."""

    def __init__(self, recorder: Recorder, trial: int) -> None:
        self.trial = trial
        self._record = partial(recorder.record, PROBE, trial=trial)
        self._numbers = itertools.count(1)
        self._is_inside_call = ContextVar("is_inside_call", default=False)
        self._formatter = reprlib.Repr()
        self._formatter.maxstring = self._formatter.maxother = SHOWN_CHARACTERS_MAX
        self._formatter.maxlist = SHOWN_ELEMENTS_MAX

    def attach(self, client: Client, service: str) -> None:
        """Record the public coroutine methods of `client.kv` and of `service`, and the cache's Redis commands."""
        for name in {"kv", service}:
            facade = getattr(client, name)
            for method, _ in inspect.getmembers(type(facade), inspect.iscoroutinefunction):
                if not method.startswith("_"):
                    setattr(facade, method, partial(self.call, f"{name}.{method}", getattr(facade, method)))
        if service == "cache":
            pool: Any = redis_pool(client)
            pool.connect = partial(self._connect, pool.connect)

    async def _connect(self, connect: Callable[..., Awaitable[Connection]], *arguments: object) -> Connection:
        """Recording begins after the login, so no password reaches the history."""
        connection = await connect(*arguments)
        execute = connection.execute

        async def execute_recorded(*commands: RedisCommand, can_retry: bool = False) -> list[RedisReply]:
            lines = [
                " ".join(word.decode() if isinstance(word, bytes) else str(word) for word in words)
                for words in commands
            ]
            return await self.call("cache.execute", lambda _: execute(*commands, can_retry=can_retry), "; ".join(lines))

        connection.execute = execute_recorded  # type: ignore[method-assign]  # Only this trial uses the connection.
        return connection

    async def call(self, f: str, function: Callable[..., Awaitable[R]], /, *arguments: object, **keywords: object) -> R:
        """Make a call, and record it unless it is a part of another."""
        if self._is_inside_call.get():
            return await function(*arguments, **keywords)
        show = self._formatter.repr
        key, *others = arguments or [""]
        shown = [*map(show, others), *(f"{name}={show(value)}" for name, value in keywords.items())]
        record = partial(self._record, f=f, call=next(self._numbers))
        record("invoke", key=key if isinstance(key, str) else show(key), value=", ".join(shown))
        outside = self._is_inside_call.set(True)
        try:
            result = await function(*arguments, **keywords)
        except TenfoldError as error:
            record("fail" if error.definite else "info", error=error.code.name, note=error.message)
            raise
        except (Exception, asyncio.CancelledError) as error:
            record("info", error=type(error).__name__)
            raise
        finally:
            self._is_inside_call.reset(outside)
        record("ok", value=show(result))
        return result

    async def iterate(self, f: str, key: str, items: AsyncIterable[R]) -> AsyncIterator[R]:
        """Yield the items of a scan or a watch, and record the wait for each as a call. The last one returns None."""
        iterator = aiter(items)
        while (item := await self.call(f, lambda _: anext(iterator, None), key)) is not None:
            yield item


def calls_before(failure: Event, events: Iterable[Event]) -> list[Operation]:
    """Return the first and the last answered calls of a failed trial: those on the data that it names, if it does."""
    invocations: dict[int, Event] = {}
    calls = []
    for event in events:
        if event.call and event.trial == failure.trial:
            invocation = invocations.setdefault(event.call, event)
            if event.type == "ok" or event.type == "fail":
                value = f"({invocation.value}) returned {event.value}" if event.type == "ok" else invocation.value
                times = invocation.index, event.index, invocation.time, event.time
                calls.append(
                    Operation(event.trial, event.f, invocation.key or "", event.type, *times, value, error=event.error)
                )
    names = _names_in(failure.note or "")
    if named := [call for call in calls[:-1] if names & _names_in(f"{call.key} {call.value}")]:
        calls = [*named, calls[-1]]
    half = WITNESS_CALLS_MAX // 2
    return calls[:half] + calls[half:][-half:]


def _names_in(text: str) -> set[str]:
    """Return the results of `Trial.new_name` that occur in a text."""
    return set(re.findall(r"probe(?:-+\d+)+", text))
