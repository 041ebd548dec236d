"""Recognise logs: data that the HTTP requests of several routes only append to, and that none reads."""

from __future__ import annotations

from collections import defaultdict

from tenfold.chaos.programs.explore import vocabulary
from tenfold.chaos.programs.gating.ids_and_times import mask_ids
from tenfold.chaos.programs.gating.trace import Request, Trace
from tenfold.client.dump import Record

ROUTES_MIN = 2
"""What only one route appends to is that route's own product, such as its payments."""
APPENDS = (*vocabulary.INSERTIONS, "RPUSH", "LPUSH", "XADD")

Resource = tuple[str, str]
"""A protocol, and the masked name of a table or a key."""


class LogUse:
    """How the HTTP requests of clean runs have used each resource. The tests of a suite share one."""

    def __init__(self) -> None:
        self._appending_routes: dict[Resource, set[str]] = defaultdict(set)
        self._examples: dict[Resource, Request] = {}
        self._used_otherwise: set[Resource] = set()

    def observe(self, trace: Trace) -> None:
        for http in trace.http:
            for request in http.requests:
                if not vocabulary.is_commit(request):
                    self._note(request, http.route)
        for request in trace.requests:  # A worker that reads it makes it a queue.
            if request.http is None and request.actor not in {http.server for http in trace.http}:
                self._note(request, route=None)

    def _note(self, request: Request, route: str | None) -> None:
        for name in request.message.resources:
            resource = (request.message.protocol, mask_ids(name))
            if request.message.operation not in APPENDS:
                self._used_otherwise.add(resource)
            elif route is not None:
                self._appending_routes[resource].add(route)
                self._examples.setdefault(resource, request)

    def is_in_log(self, record: Record, routes_min: int = ROUTES_MIN) -> bool:
        return any(
            len(routes) >= routes_min
            and resource not in self._used_otherwise
            and vocabulary.touches(self._examples[resource], record, mask_ids)
            for resource, routes in self._appending_routes.items()
        )
