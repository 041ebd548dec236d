"""A call of `cache.load` whose loader returns only when a sequence lets it."""

import asyncio
from typing import Any

from tenfold.chaos.selftest.sequences.replies import Incomparable
from tenfold.chaos.selftest.sequences.table import POLL_S, Table
from tenfold.chaos.selftest.services.cache.specification import RAISES, WAITS
from tenfold.client.cache import Cache
from tenfold.client.cache.read_through import REFRESH_PATIENCE_S

REFRESH_DEADLINE_S = 120.0


class _SourceDown(Exception):
    """The error of a loader."""


class LoadCaller:
    """Calls `load` in a task. Its loader returns `data`, or raises. The methods return what the specification does."""

    def __init__(self, table: Table, cache: Cache, key: str, data: bytes, raises: bool, **options: Any) -> None:
        self.key, self.data, self.raises = key, data, raises
        self.has_started = False
        """Whether the loader has."""
        self._calls = table.calls
        self._refreshing = cache._read_through._refreshing  # Nothing public tells when a refresh has ended.
        self._db_and_key = options["db"], key.encode()
        self._may_return = asyncio.Event()
        self._progress = asyncio.Event()
        self._now_s = table.side.leaders.now_s
        self._began_s = self._now_s()
        self._has_ahead = "ahead" in options
        if self._has_ahead:  # A refresh that timed out would report that to the event loop.
            options["deadline_s"] = REFRESH_DEADLINE_S
        self.task = asyncio.create_task(self._call(table.calls.follow(cache, "client.cache"), options))
        self.task.add_done_callback(lambda _: self._progress.set())

    async def _call(self, cache: Cache, options: dict[str, Any]) -> object:
        async def loader() -> bytes:
            self.has_started = True
            self._progress.set()
            await self._may_return.wait()
            if self.raises:
                raise _SourceDown
            return self.data

        result = "1 / 0" if self.raises else self._calls.source.expression(self.data)
        self._calls.source.bind(f"lambda: {result}", loader)
        try:
            return await cache.load(self.key, loader, **options)
        except _SourceDown:
            return RAISES

    @property
    def is_waiting(self) -> bool:
        return not self._progress.is_set()

    def _is_refreshing(self) -> bool:
        return self._has_ahead and self._db_and_key in self._refreshing

    async def state(self) -> dict[str, object]:
        return {"runs_loader": self.has_started, "reply": self.task.result() if self.task.done() else WAITS}

    async def advance(self) -> dict[str, object]:
        """Wait until the loader has started, or the call has ended without it."""
        await self._progress.wait()
        while self._is_refreshing() and not self.has_started:
            await asyncio.sleep(POLL_S)
        return await self.state()

    async def finish(self) -> object:
        """Let the loader end, and wait until the client has tried to store its value."""
        has_caller = not self.task.done()
        self._calls.add(f"# The loader of {self._calls.source.expression(self.data)} ends only here.")
        self._may_return.set()
        result = await self.task
        while self._is_refreshing():
            await asyncio.sleep(POLL_S)
        if self._now_s() - self._began_s >= REFRESH_PATIENCE_S:
            raise Incomparable("an outage may have made the client give up a load, whose value can still arrive")
        return result if has_caller else None

    async def close(self) -> None:
        self._may_return.set()
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)
