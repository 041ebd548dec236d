"""The keys `load` and `expect` of an experiment: the HTTP requests to send, and the limits that they must meet."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

ROUND_PLACEHOLDER = "{n}"
"""Stands for the number of the round, which is one pass through the list of requests."""
DEFAULT_REQUEST_TIMEOUT_S = 10.0


@dataclass(frozen=True)
class RequestTemplate:
    """An entry of `load.requests`. `ROUND_PLACEHOLDER` may appear in the target, the body and the headers' values."""

    method: str
    target: str
    """The path and the query."""
    body: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)

    @property
    def route(self) -> str:
        return f"{self.method} {self.target.partition('?')[0]}"


@dataclass(frozen=True)
class Load:
    rate: float
    """The requests per second that each of the `servers` gets."""
    requests: tuple[RequestTemplate, ...]
    servers: tuple[str, ...]
    timeout_s: float = DEFAULT_REQUEST_TIMEOUT_S


@dataclass(frozen=True)
class Expectations:
    """The limits for each server. None means that there is no limit."""

    error_count: int | None = None
    error_percent: float | None = None
    p50_s: float | None = None
    p99_s: float | None = None
    recovery_s: float | None = None
