"""Measures for how long each shard has certainly had a leader, which bounds how late its timers may be.

The nodes are asked for their status, which neither wakes an idle shard nor commits anything. A span counts only if
one leader answered promptly before, during and after it, and its commits kept up. An outage, a slow disk and an
overloaded host therefore make the bound more lenient, and never cause a false alarm.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import NamedTuple

from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.proto.gen import node_pb2

POLL_S = 0.3
"""Longer than the 200 ms within which a leader with a short timer commits its time."""
GAP_S_MAX = 2.5 * POLL_S
SAMPLES = 5
"""Two show that the leader's clock has started, one ends the span, and two show that its time was committed."""


class Sample(NamedTuple):
    time_s: float
    last_index: int


class Leaders:
    """The spans in which the shards had leaders, by the clock `now_s`."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.now_s = now_s
        self._samples: dict[tuple[int, int], deque[Sample]] = defaultdict(lambda: deque(maxlen=SAMPLES))  # by term too
        self._spans: dict[int, list[tuple[float, float]]] = defaultdict(list)
        self._last_election_s: dict[int, float] = {}  # when a new term was first seen

    def led_s(self, shards: Collection[int], since_s: float, until_s: float) -> float:
        """Return the time with a leader of the shard that has had the least. No shards means all."""
        return min(
            (
                sum(max(0, min(end_s, until_s) - max(start_s, since_s)) for start_s, end_s in self._spans[shard])
                for shard in shards or list(self._spans)
            ),
            default=0,
        )

    def has_kept_leaders(self, shards: Collection[int], since_s: float, until_s: float) -> bool:
        """Return whether each shard certainly had one leader throughout. A deposed one may still claim to lead."""
        return all(
            self._last_election_s.get(shard, 0) <= since_s
            and any(start_s <= since_s and until_s <= end_s for start_s, end_s in self._spans[shard])
            for shard in shards
        )

    def note(self, leader: node_pb2.ReplicaStatus) -> None:
        if (leader.shard, leader.term) not in self._samples:
            self._last_election_s[leader.shard] = self.now_s()
        now_s, samples, spans = self.now_s(), self._samples[leader.shard, leader.term], self._spans[leader.shard]
        if samples and (now_s - samples[-1].time_s > GAP_S_MAX or leader.applied_index < samples[-1].last_index):
            samples.clear()
        samples.append(Sample(now_s, leader.last_index))
        if len(samples) < SAMPLES:
            return
        start_s, end_s = samples[1].time_s, samples[2].time_s
        if spans and start_s <= spans[-1][1]:
            spans[-1] = spans[-1][0], max(end_s, spans[-1][1])
        else:
            spans.append((start_s, end_s))

    async def follow(self, client: Client) -> None:
        """Ask the nodes until cancelled."""
        router = client._router

        async def ask(node: str) -> None:
            with suppress(ChannelBroken, TenfoldError, TimeoutError):
                status = await router.channel(node).call("Node", "Status", node_pb2.StatusRequest(), timeout_s=POLL_S)
                for replica in status.replicas:
                    if replica.role == "leader" and replica.shard:
                        self.note(replica)

        while True:
            await asyncio.gather(asyncio.sleep(POLL_S), *map(ask, router.placement.addresses))
