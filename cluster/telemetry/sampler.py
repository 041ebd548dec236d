"""Polls all nodes of a cluster and returns samples. It needs no majority, and no node has to be up.

A node's *incarnation* is a number that grows with each of its starts. Each process numbers its own events.

Only silence makes a node unresponsive. A node that replies with an error is running, and is reported as *refusing*.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Self

from tenfold.cluster import extensions
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.node_address import member_addresses
from tenfold.cluster.periodic import wait_until_due
from tenfold.cluster.ports import Channel, ChannelBroken, Dial
from tenfold.cluster.telemetry import events
from tenfold.cluster.telemetry.deliveries import describe_deliveries
from tenfold.cluster.telemetry.events import Category, Event, create_event
from tenfold.cluster.telemetry.samples import UNREACHABLE, NodeSample, NodeState, Sample
from tenfold.cluster.telemetry.shards import sample_shards
from tenfold.cluster.telemetry.traffic import TrafficTotals
from tenfold.cluster.wire.channel import dial as dial_grpc
from tenfold.proto.gen import meta_pb2, node_pb2
from tenfold.proto.gen.telemetry_pb2 import TelemetryReply, TelemetryRequest

TIMEOUT_S = 0.5
TIMEOUT_WORDS = ("timeout", "timed out", "deadline")
"""gRPC reports a frozen process as a broken connection. These words in its message tell it from a dead one."""


@dataclass(slots=True)
class _PolledNode:
    """The connection to one node, and what it last replied."""

    name: str
    address: str
    channel: Channel
    state: NodeState | None = None  # None until the first poll
    reply: TelemetryReply | None = None
    replied_at_s: float = 0.0
    last_event: int = 0  # the number of the last event received from its current process
    cpu_cores: float = 0.0
    has_telemetry: bool = True
    refusal: str = ""


class Sampler:
    """Samples a cluster. Use it as an async context manager, from one task.

    `addresses` maps node names to addresses. If it is a function, it is called before each poll. Members that it lacks
    are found in the shard map. A node that does not reply within `timeout_s` counts as unresponsive.
    """

    def __init__(
        self,
        addresses: Mapping[str, str] | Callable[[], Mapping[str, str]],
        *,
        timeout_s: float = TIMEOUT_S,
        dial: Dial = dial_grpc,
    ) -> None:
        self.shard_map = meta_pb2.ShardMap()
        """The newest shard map that any node has reported. It is empty until one has."""
        self.statuses: dict[str, node_pb2.StatusReply] = {}
        """The reply of each node that was up in the latest sample."""
        self._addresses = addresses
        self._timeout_s = timeout_s
        self._dial = dial
        self._nodes: dict[str, _PolledNode] = {}
        self._member_changes: set[str] = set()
        modules = extensions.load_all("telemetry")
        self._trackers = {field: create() for module in modules for field, create in module.TRACKERS.items()}
        """By field of `Sample`, what an extension derives it from. `update` returns the field's value and events."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        while self._nodes:
            _, node = self._nodes.popitem()
            await node.channel.close()

    async def samples(self, every_s: float = 1.0) -> AsyncIterator[Sample]:
        """Yield a sample at once and then every `every_s` seconds, without end."""
        while True:
            yield await self.sample()
            await wait_until_due(every_s)

    async def sample(self) -> Sample:
        """Poll all nodes concurrently. This takes at most the timeout, and a node's failure raises nothing."""
        await self._update_nodes()
        time_s = time.time()
        traffic = TrafficTotals()
        nodes = list(self._nodes.values())
        events_by_node = await asyncio.gather(*(self._poll(node, traffic) for node in nodes))
        new_events = [event for node_events in events_by_node for event in node_events if self._note_if_new(event)]
        replies = {node.name: node.reply for node in nodes if node.reply and node.state is NodeState.UP}
        unseen = [node.name for node in nodes if node.state in (NodeState.UNRESPONSIVE, NodeState.REFUSING)]
        tracked = {}
        for field, tracker in self._trackers.items():
            tracked[field], events = tracker.update(time.time(), replies, unseen)
            new_events += events
        self.statuses = {name: reply.status for name, reply in replies.items()}
        return Sample(
            time_s=time_s,
            epoch=self.shard_map.epoch,
            nodes=tuple(self._node_sample(node) for node in nodes),
            shards=sample_shards(self.shard_map, self.statuses.values(), traffic.by_shard),
            protocols=traffic.by_protocol(),
            operations=traffic.by_operation(),
            events=tuple(sorted(new_events, key=lambda event: event.time_s)),
            **tracked,
        )

    def _note_if_new(self, event: Event) -> bool:
        """Remember a change of members, and return False if it has been reported already. Other events are always new.

        Every node reports each change. Its text identifies it, because node names are never reused.
        """
        if event.name not in (events.MEMBER_ADDED, events.MEMBER_REMOVED):
            return True
        is_first = event.text not in self._member_changes
        self._member_changes.add(event.text)
        return is_first

    async def _update_nodes(self) -> None:
        """Connect to new members and changed addresses, and forget the nodes that were removed."""
        addresses = dict(self._addresses() if callable(self._addresses) else self._addresses)
        for name, listed in member_addresses(self.shard_map).items():
            addresses.setdefault(name, listed)
        for name in self.shard_map.removed:
            addresses.pop(name, None)
        for name in self._nodes.keys() - addresses.keys():
            await self._nodes.pop(name).channel.close()
        for name, address in addresses.items():
            node = self._nodes.get(name)
            if node is None:
                self._nodes[name] = _PolledNode(name, address, self._dial(address))
            elif node.address != address:
                await node.channel.close()
                node.address = address
                node.channel = self._dial(address)

    async def _poll(self, node: _PolledNode, traffic: TrafficTotals) -> list[Event]:
        """Poll one node, add its requests to `traffic`, adopt its map if that is newer, and return its new events."""
        try:
            async with asyncio.timeout(self._timeout_s):
                reply = await self._read(node)
        except TimeoutError:
            return _mark_unreachable(node, NodeState.UNRESPONSIVE)
        except TenfoldError as error:
            if error.code is Code.DEADLINE_EXCEEDED:
                return _mark_unreachable(node, NodeState.UNRESPONSIVE)
            return _mark_refusing(node, error)
        except ChannelBroken as error:
            is_frozen = any(word in str(error).lower() for word in TIMEOUT_WORDS)
            return _mark_unreachable(node, NodeState.UNRESPONSIVE if is_frozen else NodeState.DOWN)
        if reply.status.node != node.name:  # Another node has taken over the port.
            return _mark_unreachable(node, NodeState.DOWN)
        if reply.map.epoch > self.shard_map.epoch:
            self.shard_map = reply.map
        return _accept_reply(node, reply, traffic)

    async def _read(self, node: _PolledNode) -> TelemetryReply:
        """Call the Telemetry service, or its nearest equivalent if the caller may not use it."""
        request = TelemetryRequest(
            incarnation=node.reply.status.incarnation if node.reply else 0,
            after_event=node.last_event,
            above_epoch=self.shard_map.epoch,
        )
        try:
            reply: TelemetryReply = await node.channel.call("Telemetry", "Read", request, timeout_s=self._timeout_s)
        except TenfoldError as error:
            if error.code is not Code.PERMISSION_DENIED:
                raise
            node.has_telemetry = False
            node.refusal = error.message
            return await self._read_status(node.channel)
        node.has_telemetry = True
        node.refusal = ""
        return reply

    async def _read_status(self, channel: Channel) -> TelemetryReply:
        """Build a reply from a node's status and shard map, which every release gives to every valid credential."""
        status = await channel.call("Node", "Status", node_pb2.StatusRequest(), timeout_s=self._timeout_s)
        shard_map = None
        if status.epoch > self.shard_map.epoch:
            async with aclosing(channel.replies("Node", "WatchMap", node_pb2.MapRequest())) as shard_maps:
                shard_map = await anext(shard_maps, None)
        return TelemetryReply(status=status, map=shard_map)

    def _node_sample(self, node: _PolledNode) -> NodeSample:
        """Combine a node's last reply with its entry in the shard map. The figures are zero unless the node is up."""
        member = next((member for member in self.shard_map.members if member.node == node.name), None)
        is_up = node.state is NodeState.UP
        status = node.reply.status if node.reply and is_up else node_pb2.StatusReply()
        return NodeSample(
            node=node.name,
            address=str(node.address),  # JSON has no NodeAddress.
            state=node.state or NodeState.DOWN,
            membership=meta_pb2.Member.State.Name(member.state).lower() if member else "",
            zone=member.zone if member else "",
            incarnation=status.incarnation,
            pid=status.pid,
            peers_up=tuple(status.peers_up),
            resident_bytes=status.resident_bytes,
            log_bytes=status.log_bytes,
            cpu_cores=node.cpu_cores if is_up else 0.0,
            disk_full=bool(status.counters.get("disk_full")),
            trouble=status.trouble,
            has_telemetry=is_up and node.has_telemetry,
            delivery_problems=tuple(describe_deliveries([status])),
            refusal=node.refusal,
            lost_peers=tuple(status.lost_peers),
        )


def _mark_unreachable(node: _PolledNode, state: NodeState) -> list[Event]:
    """Record a failed poll, and return an event if the node's state has changed."""
    previous_state, node.state = node.state, state
    node.refusal = ""
    if previous_state in (None, state):
        return []
    return [_node_event(node, events.NODE_DOWN if state is NodeState.DOWN else events.NODE_UNRESPONSIVE)]


def _mark_refusing(node: _PolledNode, error: TenfoldError) -> list[Event]:
    """Record a refused poll, and return an event if the node has been unreachable until now."""
    was_unreachable = node.state in UNREACHABLE
    node.state = NodeState.REFUSING
    node.refusal = error.message
    return [_node_event(node, events.NODE_BACK)] if was_unreachable else []


def _accept_reply(node: _PolledNode, reply: TelemetryReply, traffic: TrafficTotals) -> list[Event]:
    """Mark the node as up and store its reply. Add the requests since its last one to `traffic`; return new events."""
    now_s = time.monotonic()
    previous = node.reply
    if previous is not None and node.last_event and _has_reused_incarnation(previous.status, reply.status):
        del reply.events[:]  # The node skipped events up to the old process's number. The next poll fetches them all.
    new_events = [
        create_event(event.time_s, node.name, event.category, event.name, event.fields) for event in reply.events
    ]
    if previous is not None:
        if _is_another_process(previous.status, reply.status):
            previous = TelemetryReply()  # Its counters began at zero.
            node.last_event = 0
            new_events.append(_node_event(node, events.NODE_RESTARTED))
        elif node.state in UNREACHABLE:
            new_events.append(_node_event(node, events.NODE_BACK))
        elapsed_s = now_s - node.replied_at_s
        traffic.add_node(previous.operations, reply.operations, elapsed_s)
        traffic.by_shard.add_node(previous.status, reply.status, elapsed_s)
        node.cpu_cores = max(0.0, reply.status.cpu_seconds - previous.status.cpu_seconds) / elapsed_s
    if reply.events:
        node.last_event = reply.events[-1].number
    node.state = NodeState.UP
    node.reply = reply
    node.replied_at_s = now_s
    return new_events


def _is_another_process(previous: node_pb2.StatusReply, current: node_pb2.StatusReply) -> bool:
    """Return whether the node has restarted. The pid counts too, because a lost disk resets the incarnation."""
    return (previous.incarnation, previous.pid) != (current.incarnation, current.pid)


def _has_reused_incarnation(previous: node_pb2.StatusReply, current: node_pb2.StatusReply) -> bool:
    """Return whether a new process has the incarnation of the previous one, as it can after a lost disk."""
    return previous.incarnation == current.incarnation and previous.pid != current.pid


def _node_event(node: _PolledNode, name: str) -> Event:
    return create_event(time.time(), node.name, Category.NODE, name, {})
