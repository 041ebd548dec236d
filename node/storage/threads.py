"""Threads for calls that block, so that the node's loop goes on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

T = TypeVar("T")


class Panic(Exception):
    """Of a library in Rust, as rocksdict and tantivy are: no Exception when it comes, and it would pass all that guards the node."""


class Threads:
    """Up to `most`, which begin when there is something to do. `close` waits for what is under way."""

    def __init__(self, most: int, name: str) -> None:
        self._threads = ThreadPoolExecutor(most, name)
        self.close = self._threads.shutdown

    async def run(self, work: Callable[..., T], *given: Any) -> T:
        """Ends when `work` has ended, also where it is cancelled: what its caller undoes then comes after it."""
        doing = asyncio.get_running_loop().run_in_executor(self._threads, _guarded, work, *given)
        try:
            return await asyncio.shield(doing)
        except asyncio.CancelledError:
            await asyncio.gather(doing, return_exceptions=True)
            raise


def _guarded(work: Callable[..., T], *given: Any) -> T:
    try:
        return work(*given)
    except BaseException as error:
        if type(error).__name__ != "PanicException":  # each library has a class of its own
            raise
        told = f"PanicException: {error}"
    raise Panic(told)  # without what it happened in, which would hold the library's files
