"""Reach a node through another one while the direct connection to it is broken.

A *relay* is a node that forwards a client's calls and watches to the node named in their field `relay_to` (see
node/services/relay.py). It forwards each attempt once, with its session and sequence number, so a write still takes
effect at most once. A *probe* is a call without sub-requests, which the addressed node answers at once.

After a failure, the client probes the node directly, and then through others, as SWIM does (Das, Gupta and Motivala,
2002). It uses a relay only after a probe has come back through it. A node that is down or hangs therefore gets no
relay, and its failover is not delayed. Nothing here runs while all calls succeed.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from copy import copy
from typing import Any

from tenfold.client.core.tasks import Tasks
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ports import Channel, ChannelBroken, Stream
from tenfold.proto.gen import node_pb2

RELAYED_METHODS = frozenset((("Node", "Call"), ("Node", "Watch")))
FIRST_PROBE_S = 0.05
"""Relays are tried if the node itself has not answered in this time. It is short, because a lease may be ending."""
PROBE_TIMEOUT_S = 1.5
RECHECK_S = 0.5
"""The interval at which a relay that is in use, and the direct connection, are probed."""
DIRECT_ANSWERS_MIN = 3
"""The consecutive direct answers that end the use of a relay. A flapping link would cost a timeout at every failure."""
CANDIDATES_MAX = 3
"""The number of nodes that one search tries. The next search continues with others."""
SEARCH_PAUSES_S = (0.25, 0.5, 1.0, 2.0)
"""The pauses after consecutive searches without a result. The last one repeats."""


class RelayedChannel:
    """A `ports.Channel` to `node` that sends calls and watches over `relay`, and everything else over `direct`."""

    def __init__(self, node: str, direct: Channel, relay: Channel) -> None:
        self._node = node
        self._direct = direct
        self._relay = relay

    def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Coroutine[Any, Any, Any]:
        if (service, method) not in RELAYED_METHODS:
            return self._direct.call(service, method, request, timeout_s=timeout_s)
        return self._relay.call(service, method, self._addressed(request), timeout_s=timeout_s)

    def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any]:
        if (service, method) not in RELAYED_METHODS:
            return self._direct.replies(service, method, request)
        return self._relay.replies(service, method, self._addressed(request))

    def stream(self, service: str, method: str) -> Stream:
        return self._direct.stream(service, method)

    async def close(self) -> None:
        """Do nothing, because both connections belong to the router."""

    def _addressed(self, request: Any) -> Any:
        addressed = copy(request)
        addressed.relay_to = self._node
        return addressed


class Relays:
    """Finds and checks the relays of one client.

    `members` returns the nodes of the cluster, and `connect` the direct connection to one of them. `on_reached` is
    called with a suspected node that has answered a probe, directly or through a relay.
    """

    def __init__(
        self,
        members: Callable[[], Iterable[str]],
        connect: Callable[[str], Channel],
        on_reached: Callable[[str], None],
        tasks: Tasks,
    ) -> None:
        self.in_use: dict[str, str] = {}
        """The relay of each node that is not called directly."""
        self._members = members
        self._connect = connect
        self._on_reached = on_reached
        self._tasks = tasks
        self._is_closed = False
        self._checks: dict[str, asyncio.Task[None]] = {}  # the latest of each node
        self._failed_searches: dict[str, int] = {}  # consecutive ones, by node

    def suspect(self, node: str) -> None:
        """Check in the background whether `node` needs a relay, unless that is under way."""
        check = self._checks.get(node)
        if not self._is_closed and (check is None or check.done()):
            self._checks[node] = self._tasks(self._relay_while_needed(node), f"relay to {node}")

    def close(self) -> None:
        """End all checks and start no more, although calls still fail while the client closes."""
        self._is_closed = True
        for check in self._checks.values():
            check.cancel()

    async def _relay_while_needed(self, node: str) -> None:
        """Keep a working relay in `in_use` until `node` answers directly, or no relay reaches it."""
        if await self._probe(node, node, FIRST_PROBE_S):
            self._failed_searches.pop(node, None)
            self._on_reached(node)  # The call may have timed out because this process was paused.
            return
        direct_answers = 0
        try:
            while relay := await self._choose_relay(node):
                is_first = node not in self.in_use
                self.in_use[node] = relay
                if is_first:
                    self._failed_searches.pop(node, None)
                    self._on_reached(node)
                await asyncio.sleep(RECHECK_S)
                direct_answers = direct_answers + 1 if await self._probe(node, node) else 0
                if direct_answers == DIRECT_ANSWERS_MIN:
                    return
        finally:
            self.in_use.pop(node, None)
        failures = self._failed_searches.get(node, 0)
        self._failed_searches[node] = failures + 1
        await asyncio.sleep(SEARCH_PAUSES_S[min(failures, len(SEARCH_PAUSES_S) - 1)])

    async def _choose_relay(self, node: str) -> str:
        """Return the present relay if it still works, or else the candidate that answers first, or ""."""
        present = self.in_use.get(node)
        if present is not None and await self._probe(node, present):
            return present
        candidates = self._candidates(node)
        outcomes = asyncio.Queue[str]()

        async def try_candidate(candidate: str) -> None:
            outcomes.put_nowait(candidate if await self._probe(node, candidate) else "")

        for candidate in candidates:
            self._tasks(try_candidate(candidate), f"probe of {node} through {candidate}")
        for _ in candidates:
            if relay := await outcomes.get():
                return relay
        return ""

    def _candidates(self, node: str) -> list[str]:
        """Return the nodes to try as relays: the next ones after `node` in the order of the members."""
        members = list(self._members())
        if node not in members:
            return []
        position = members.index(node)
        others = [other for other in members[position + 1 :] + members[:position] if other not in self.in_use]
        if len(others) <= CANDIDATES_MAX:
            return others
        start = self._failed_searches.get(node, 0) * CANDIDATES_MAX % len(others)
        return (others[start:] + others[:start])[:CANDIDATES_MAX]

    async def _probe(self, node: str, through: str, timeout_s: float = PROBE_TIMEOUT_S) -> bool:
        """Return whether `node` answers a probe that is sent to `through`, which may be `node` itself."""
        try:
            await self._connect(through).call("Node", "Call", node_pb2.CallRequest(relay_to=node), timeout_s=timeout_s)
        except TenfoldError, ChannelBroken, TimeoutError:
            return False
        return True
