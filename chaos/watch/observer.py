"""Notices the faults that others cause, records them, and says why a shard does not answer.

It samples the nodes over the client's own connections, so it sees the cluster as that client does. From there, a kill
looks like a clean stop, and a pause like an overload. A fault is therefore recorded as `down` or `silent`, and as
having begun at the last sample that did not show it. Behind a forwarded port, the loss of all nodes also looks like
the end of the forwarding. A node that refuses the poll has no fault, but is left out of all explanations.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from contextlib import suppress
from itertools import combinations
from types import MappingProxyType
from typing import Any

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.nemesis.catalog import CLOSED_PORT_NOTE, DOWN, SILENT, step_named
from tenfold.chaos.nemesis.effects import Step
from tenfold.chaos.selftest.checkers.shard_health import ShardHealth, assess_shard
from tenfold.chaos.watch.figures import Tone
from tenfold.chaos.watch.journal import WINDOW_S, Journal, ObservedFault
from tenfold.client.client import Client
from tenfold.client.core.router import Router
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.controller import Faults
from tenfold.cluster.faults.kinds import ENDPOINT_KINDS, Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.node_address import NodeAddress, recipient_of
from tenfold.cluster.ports import Channel, Stream
from tenfold.cluster.telemetry.events import MEMBER_ADDED, MEMBER_REMOVED, NODE_RESTARTED, Category
from tenfold.cluster.telemetry.sampler import Sampler
from tenfold.cluster.telemetry.samples import UNREACHABLE, NodeSample, NodeState, Sample, ShardSample

SAMPLE_EVERY_S = 0.4
TIMEOUT_S = 1.5
"""Long enough that a busy node is rarely taken for a paused one."""
STEPS: Mapping[NodeState, Step] = MappingProxyType({NodeState.DOWN: DOWN, NodeState.UNRESPONSIVE: SILENT})
CLAUSES = MappingProxyType({NodeState.DOWN: "is down", NodeState.UNRESPONSIVE: "does not respond"})
CLIENT_PROTOCOLS = ("native", "redis")
"""The protocols whose endpoint faults reach the watcher's client."""
NO_EVENTS = (
    "Only a credential with admin:all may read the nodes' events, so the report will list no elections or moves. "
    "Faults and leaders are still observed."
)


class _ClientChannel:
    """The client's connection to the node that `address` names. The client closes it."""

    def __init__(self, router: Router, address: str) -> None:
        self._router = router
        self._node = recipient_of(address).partition("/")[2]

    def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Coroutine[Any, Any, Any]:
        return self._router.channel(self._node).call(service, method, request, timeout_s=timeout_s)

    def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any]:
        return self._router.channel(self._node).replies(service, method, request)

    def stream(self, service: str, method: str) -> Stream:
        return self._router.channel(self._node).stream(service, method)

    async def close(self) -> None:
        pass


class Observer:
    """Samples the cluster once with each call of `observe`."""

    def __init__(self, client: Client, journal: Journal, announce: Callable[[str, Tone], None]) -> None:
        self.timeline = ClusterTimeline(time.time() - journal.now_ns() / 1e9)
        self._router = client._context.router
        self._token_dial = client._context.token_dial
        self._list_outages = client._batcher.outages
        self._journal = journal
        self._announce = announce
        self._sampler = Sampler(self._addresses, timeout_s=TIMEOUT_S, dial=self._dial)
        self._rule_lister = Faults(self._responsive_addresses, self._dial)
        self._nodes: dict[str, NodeSample] = {}
        self._shards: dict[int, ShardSample] = {}
        self._sampled_ns = 0  # when the previous sample began
        self._members: set[str] = set()  # those that were there at the start, or have answered since
        self._node_faults: dict[str, ObservedFault] = {}
        self._returned_unsampled: set[str] = set()  # those whose fault has ended, although they cannot be sampled yet
        self._rules: dict[str, tuple[Rule, ObservedFault]] = {}
        self._may_miss_rules = True
        self._refusing: set[str] = set()
        self._has_announced_missing_events = False

    def _dial(self, address: str) -> Channel:
        return _ClientChannel(self._router, address)

    def _addresses(self) -> dict[str, NodeAddress]:
        addresses = self._router.placement.addresses
        return {node: NodeAddress(address, self._router.cluster_id, node) for node, address in addresses.items()}

    def _responsive_addresses(self) -> dict[str, NodeAddress]:
        up = {name for name, node in self._nodes.items() if node.state is NodeState.UP}
        return {name: address for name, address in self._addresses().items() if name in up}

    async def run(self) -> None:
        """Observe until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_EVERY_S)
            await self.observe()

    async def observe(self) -> None:
        started_ns = self._journal.now_ns()
        sample = await self._sampler.sample()
        is_first = not self._members
        # A node that the client reaches through another one is running, but cannot be sampled.
        # One that has just been removed is still in this sample, although the client no longer connects to it.
        unsampled = {node.node for node in sample.nodes if node.state in UNREACHABLE}
        relayed = unsampled & self._router.relays.in_use.keys()
        self._follow_refusals(sample)
        left_out = {*relayed, *self._refusing, *self._sampler.shard_map.removed}
        self._nodes = {node.node: node for node in sample.nodes if node.node not in left_out}
        self._members |= {node.node for node in sample.nodes if is_first or node.state is NodeState.UP}
        self._follow_nodes(sample, relayed)
        self._note_closed_port()
        self._shards = {shard.shard: shard for shard in sample.shards}
        self._journal.note_replicas({shard.shard: _voters(shard) for shard in sample.shards})
        self._journal.note_leaders((shard.shard, shard.leader, shard.term) for shard in sample.shards if shard.leader)
        self._may_miss_rules |= any(event.category in (Category.FAULT, Category.NODE) for event in sample.events)
        self._may_miss_rules |= any(node.state is NodeState.UP and not node.has_telemetry for node in sample.nodes)
        if self._may_miss_rules or self._rules:
            await self._follow_rules()
        lost = self._find_lost_peers()
        links = combinations(sorted(lost), 2)
        self._journal.note_broken_links(
            [(one, other) for one, other in links if other in lost[one] and one in lost[other]]
        )
        self._add_to_timeline(sample)
        self._sampled_ns = started_ns

    def _follow_refusals(self, sample: Sample) -> None:
        """Say what cannot be observed."""
        refusals = {node.node: node.refusal for node in sample.nodes if node.state is NodeState.REFUSING}
        if new := [name for name in refusals if name not in self._refusing]:
            self._announce(f"The state of {join_names(new)} cannot be read: {refusals[new[0]]}.", Tone.WARNING)
        self._refusing = set(refusals)
        lacks_events = any(node.state is NodeState.UP and node.refusal for node in sample.nodes)
        if lacks_events and not self._has_announced_missing_events:
            self._has_announced_missing_events = True
            self._announce(NO_EVENTS, Tone.MUTED)

    def _add_to_timeline(self, sample: Sample) -> None:
        timeline = self.timeline
        timeline.add(sample)
        timeline.forget_before(sample.time_s - timeline.origin_s - WINDOW_S)

    # -- faults --------------------------------------------------------------------------------------------------------

    def _begin_fault(self, step: Step, target: str, note: str) -> ObservedFault:
        fault = ObservedFault(step.name, step.undo_step, target, note, self._sampled_ns, self._journal.now_ns())
        self._journal.faults.append(fault)
        self._journal.meter.expect_outage()
        return fault

    def _follow_nodes(self, sample: Sample, relayed: set[str]) -> None:
        """Record the nodes that have failed or returned. `_shards` still has the previous sample."""
        restarted = {event.node for event in sample.events if event.name == NODE_RESTARTED}
        for name, fault in list(self._node_faults.items()):
            node = self._nodes.get(name)
            # A node that is down and then does not respond is starting, which is no further fault.
            if node is None or node.state is NodeState.UP or (node.state, fault.step) == (NodeState.DOWN, SILENT.name):
                self._node_faults.pop(name).end_ns = self._journal.now_ns()
                if node is not None and node.state is NodeState.UP:
                    self._announce(f"{name} {'has restarted' if name in restarted else 'responds again'}.", Tone.GOOD)
                    restarted.discard(name)
                elif name in relayed or name in self._refusing:
                    route = ", so far only through another node" if name in relayed else ""
                    self._announce(f"{name} responds again{route}.", Tone.GOOD)
                    self._returned_unsampled.add(name)
        for name, node in self._nodes.items():
            led = self._describe_leadership(name)
            has_recorded_fault = name in self._returned_unsampled
            self._returned_unsampled.discard(name)
            if name in restarted and has_recorded_fault:
                self._announce(f"{name} has restarted.", Tone.GOOD)
            elif name in restarted:  # It was down only between two samples.
                self._begin_fault(DOWN, name, led).end_ns = self._journal.now_ns()
                self._announce(f"{name} has restarted. {led}", Tone.WARNING)
            elif node.state is not NodeState.UP and name in self._members and name not in self._node_faults:
                self._node_faults[name] = self._begin_fault(STEPS[node.state], name, led)
                self._announce(f"{name} {self._describe_failure(node)}. {led}".strip(), Tone.WARNING)
        for event in sample.events:
            if event.name in (MEMBER_ADDED, MEMBER_REMOVED) and self._shards:
                self._announce(f"{event.text}.", Tone.MUTED)

    def _note_closed_port(self) -> None:
        """If no node answers, mark the faults of this sample and the last, during which the port may have closed."""
        if self._silent_forwarded_ports():
            for fault in self._node_faults.values():
                if fault.noticed_ns >= self._sampled_ns:
                    fault.note = CLOSED_PORT_NOTE

    def _describe_failure(self, node: NodeSample) -> str:
        if ports := self._silent_forwarded_ports():
            return f"cannot be reached through the forwarded port {ports}"
        return CLAUSES[node.state]

    def _silent_forwarded_ports(self) -> str:
        """Return the forwarded ports if no node answers through them, and otherwise an empty string."""
        ports = self._token_dial.forwarded_ports if self._token_dial else None
        has_answer = self._refusing or any(node.state is NodeState.UP for node in self._nodes.values())
        return "" if ports is None or has_answer else str(ports)

    def _describe_leadership(self, node: str) -> str:
        led = sum(shard.leader == node for shard in self._shards.values())
        return f"It led {format_count(led, 'shard') if led else 'no shard'}." if self._shards else ""

    async def _follow_rules(self) -> None:
        if not self._responsive_addresses():
            return
        with suppress(TimeoutError, TenfoldError):  # The next sample asks again.
            async with asyncio.timeout(TIMEOUT_S):
                rules = {fault.id: fault.rule for fault in await self._rule_lister.list()}
            self._may_miss_rules = False
            for rule_id in [rule_id for rule_id in self._rules if rule_id not in rules]:
                rule, fault = self._rules.pop(rule_id)
                fault.end_ns = self._journal.now_ns()
                self._announce(f"The fault {rule.kind} {rule.target} has ended.", Tone.GOOD)
            for rule_id, rule in rules.items():
                if rule_id not in self._rules and (
                    rule.kind not in ENDPOINT_KINDS or rule.protocol in CLIENT_PROTOCOLS
                ):
                    self._rules[rule_id] = rule, self._begin_rule(rule)

    def _begin_rule(self, rule: Rule) -> ObservedFault:
        target = rule.protocol if rule.kind in ENDPOINT_KINDS else ", ".join(rule.nodes)
        fault = self._begin_fault(step_named(rule.kind.value), target, rule.settings)
        if rule.kind in (Kind.LATENCY, Kind.SLOW_DISK):
            fault.delay_ms = 1000 * (rule.amount_s + rule.jitter_s)
        if rule.kind is Kind.PARTITION:
            pairs = ((source, destination) for source in self._nodes for destination in self._nodes)
            fault.links = [pair for pair in pairs if pair[0] != pair[1] and rule.affects_link(*pair)]
        settings = f" ({rule.settings})" if rule.settings else ""
        self._announce(f"The fault {rule.kind} {rule.target}{settings} is in force.", Tone.WARNING)
        return fault

    # -- shards --------------------------------------------------------------------------------------------------------

    def is_serving(self, shard: int) -> bool:
        """Return whether the last sample shows a leader with a majority."""
        sample = self._shards.get(shard)
        return sample is not None and bool(sample.leader) and self._assess(sample).has_majority

    def explain(self, shard: int) -> str:
        """Return why a shard may not be answering, as far as the last sample shows it.

        A sample also shows a paused node or a full disk before any request has failed. If it lacks a replica, only the
        client's own attempts can tell.
        """
        if ports := self._silent_forwarded_ports():  # The shard may well have a majority behind them.
            return f"no node can be reached through the forwarded port {ports}"
        sample = self._shards.get(shard)
        if sample is None or not self._nodes.keys() >= set(_voters(sample)):
            outage = self._list_outages().get(shard)
            return (outage.describe() if outage else "") or "no answer yet"
        has_majority, troubles = self._assess(sample)
        causes = join_names([f"{node} {clause}" for node, clause in troubles.items()])
        if not has_majority:
            return f"no majority: {causes}"
        if not sample.leader or sample.leader in troubles:
            return f"no leader: {causes}" if troubles else "no leader"
        rules = [rule for rule, _ in self._rules.values() if not rule.nodes or set(rule.nodes) & set(_voters(sample))]
        faults = [f"the fault {rule.kind} {rule.target} is in force" for rule in rules]
        return causes or join_names(faults) or f"waiting for its leader, {sample.leader}"

    def _assess(self, shard: ShardSample) -> ShardHealth:
        quarantined = {replica.node for replica in shard.replicas if replica.role == "quarantined"}
        failures = {}
        for node in self._nodes.values():
            if node.state is not NodeState.UP:
                failures[node.node] = self._describe_failure(node)
            elif node.disk_full:
                failures[node.node] = "has a full disk"
            elif node.trouble:
                failures[node.node] = f"is unhealthy ({node.trouble})"
            elif node.node in quarantined:
                failures[node.node] = "has quarantined its replica"
        isolated = {node for rule, _ in self._rules.values() if rule.kind is Kind.PARTITION for node in rule.nodes}
        return assess_shard([_voters(shard)], failures, self._find_lost_peers(), "is cut off", isolated)

    def _find_lost_peers(self) -> dict[str, set[str]]:
        """The nodes need a while to miss each other, whereas a rule shows a partition at once."""
        up = {name: node for name, node in self._nodes.items() if node.state is NodeState.UP}
        lost_peers = {
            name: {*node.lost_peers, *(self._nodes.keys() - {name, *node.peers_up})} for name, node in up.items()
        }
        for _, fault in self._rules.values():
            for source, destination in fault.links or ():
                if source in up and destination in up:
                    lost_peers[source].add(destination)
                    lost_peers[destination].add(source)
        return lost_peers


def _voters(shard: ShardSample) -> list[str]:
    return sorted(replica.node for replica in shard.replicas if replica.stage != "learner")
