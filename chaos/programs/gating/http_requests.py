"""The HTTP requests of a run, and which requests to the stores belong to each.

An *HTTP request* goes from the client to the application. While it runs, the application sends *store requests* through
the gate. The application is not instrumented, so ownership follows from timing: `front.py` lets one HTTP request run at
a time, and the store requests of its server are its own. While it is held, they belong to the other one of its pair.
Once both run on one server, each connection stays with the HTTP request that used it last.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tenfold.chaos.programs.gating.plan import HttpPoint, Lane, Point, Shape
from tenfold.client.dump import Record

if TYPE_CHECKING:  # A store request and its HTTP request refer to each other.
    from tenfold.chaos.programs.gating.trace import Request

STORE_REQUESTS_MAX = 2000
"""How many store requests are kept for one HTTP request. A page with an N+1 query sends a few hundred."""
IDEMPOTENCY_HEADER = re.compile(r"(?i)(x-)?idempotency-(key|token)")
TRANSACTION_ENDS = ("COMMIT", "ROLLBACK", "commitTransaction", "abortTransaction")


@dataclass(frozen=True)
class HttpCall:
    """What the client has sent. It may contain credentials, so reports show only its method and its route."""

    method: str
    target: str = field(repr=False)
    """The path and the query, percent-encoded."""
    headers: tuple[tuple[str, str], ...] = field(repr=False)
    body: bytes = field(repr=False)
    servers: tuple[str, ...]
    """The names of the actors that can serve it."""
    route: str = ""
    """The framework's pattern for the path, if the source knows it."""
    is_portable: bool = True
    """Whether these fields describe it fully, so that another run can send it."""

    @property
    def has_idempotency_key(self) -> bool:
        return any(IDEMPOTENCY_HEADER.fullmatch(name) for name, _ in self.headers)

    def has_same_arguments(self, other: HttpCall) -> bool:
        return (self.method, self.target, self.body) == (other.method, other.target, other.body)


@dataclass(eq=False)
class HttpRequest:
    """One sending of a call."""

    call: HttpCall
    point: HttpPoint
    number: int
    """Unique within the run."""
    server: str
    lane: Lane | None = None
    """Its role in the plan's pair, or None for an ordinary request."""
    is_live: bool = True
    """Whether it is the request that the client is waiting for, or a copy of it. If not, it comes from a recording."""
    status: int | None = None
    """None while it runs."""
    requests: list[Request] = field(default_factory=list, repr=False)
    """Its store requests in the order of their arrival, without housekeeping."""
    open_transactions: set[object] = field(default_factory=set, repr=False)
    """The connections on which it has begun a transaction and not ended it."""
    _counts: Counter[Shape] = field(default_factory=Counter, repr=False)

    @property
    def route(self) -> str:
        """The method and the pattern of the path, such as "POST /bookings"."""
        return self.point.route

    def add(self, request: Request) -> None:
        """Record a store request that has arrived at a gate."""
        message = request.message
        if message.in_transaction and message.operation not in TRANSACTION_ENDS:
            self.open_transactions.add(request.connection)
        else:
            self.open_transactions.discard(request.connection)
        if not message.is_housekeeping:
            self._counts[request.point.shape] += 1
            if len(self.requests) < STORE_REQUESTS_MAX:
                self.requests.append(request)

    def latest_point(self, shape: Shape) -> Point:
        """Return the point of its latest store request of a shape. Points count within this HTTP request."""
        return Point(shape, self._counts[shape])

    def requests_by_point(self) -> dict[Point, Request]:
        """Return its store requests in order, each under a point that counts within this HTTP request."""
        counts = Counter[Shape]()
        by_point = {}
        for request in self.requests:
            counts[request.point.shape] += 1
            by_point[Point(request.point.shape, counts[request.point.shape])] = request
        return by_point


@dataclass
class Pair:
    """The one or two HTTP requests that a plan has sent in place of one of the client's, and the data around them."""

    before: Sequence[Record] = field(repr=False)
    requests: dict[Lane, HttpRequest] = field(default_factory=dict)
    after: Sequence[Record] | None = field(default=None, repr=False)
    """None until both have ended, with their background work."""
    has_overlapped: bool = False
    """Whether the second one sent a store request while the first was held."""
    shares_transaction: bool = False
    """Whether the second one used a connection on which the held one had an open transaction."""


class RunningRequests:
    """Attributes store requests to the HTTP requests that have begun and not ended."""

    def __init__(self) -> None:
        self._running: list[HttpRequest] = []  # the oldest first
        self._last_user: dict[object, HttpRequest] = {}  # by connection

    def begin(self, http: HttpRequest) -> None:
        self._running.append(http)

    def end(self, http: HttpRequest) -> None:
        self._running.remove(http)
        self._last_user = {connection: user for connection, user in self._last_user.items() if user is not http}

    def attribute(self, request: Request, held: HttpRequest | None) -> None:
        """Set `request.http`, unless it is background work. `held` is waiting at the gate, and so sends nothing."""
        candidates = [http for http in self._running if http.server == request.actor and http is not held]
        if not candidates:
            return
        last_user = self._last_user.get(request.connection)
        owner = last_user if last_user is not None and last_user in candidates else candidates[-1]
        request.http = self._last_user[request.connection] = owner
        owner.add(request)
