"""Attribute to a request what its application does while the test reads the response.

A WSGI application may return a generator, which runs only as far as the client reads. Reading ahead would change the
test, and hang on an endless stream. So the request counts as running again during each read, and during `close`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from .http_run import HttpRun

SINGLE_CHUNKS_MAX = 100
"""A test that has read this many chunks is taken to do nothing between them. That saves two exchanges for each."""


class StreamedBody:
    """The body of the response to the request that has just ended."""

    def __init__(self, run: HttpRun, body: Iterable[bytes]) -> None:
        self._run = run
        self._number = run.last_number
        self._body = body
        self._chunks = iter(body)
        self._chunk_count = 0

    def __iter__(self) -> StreamedBody:
        return self

    def __next__(self) -> bytes:
        self._chunk_count += 1
        with self._run.streaming(self._number, continues=self._chunk_count > SINGLE_CHUNKS_MAX):
            return next(self._chunks)

    def close(self) -> None:
        with self._run.streaming(self._number):
            if hasattr(self._body, "close"):
                self._body.close()


def follow_django_response(run: HttpRun, response: Any) -> Any:
    """Return the response of the request that has just ended, with a `StreamedBody` if it streams synchronously."""
    if getattr(response, "streaming", False) and not getattr(response, "is_async", False):
        response._iterator = StreamedBody(run, response._iterator)  # The public setter resets a FileResponse.
    return response
