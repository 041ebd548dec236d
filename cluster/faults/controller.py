"""Sets, lists and removes the fault rules of a running cluster. It needs only the nodes' addresses.

An *infrastructure fault* affects a node's network, disk or clock. An *endpoint fault* affects single requests of one
protocol, and each request that gets it is a *hit*. Every node keeps the rules in its own *fault table*.
"""

import asyncio
import builtins
import inspect
import secrets
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Self

from google.protobuf.message import Message

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.faults.handles import ActiveFault, Injection, RuleHandle
from tenfold.cluster.faults.hits import Hit
from tenfold.cluster.faults.kinds import NETWORK_KINDS, Kind
from tenfold.cluster.faults.parameters import Nodes, split_nodes
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.signatures import FaultMethods
from tenfold.cluster.node_address import ChannelKey, channel_key
from tenfold.cluster.ports import Channel, ChannelBroken, Dial
from tenfold.cluster.wire.channel import dial as dial_grpc
from tenfold.proto.gen import fault_pb2

TIMEOUT_S = 5.0
RECONNECT_ATTEMPTS = 2


class Faults(FaultMethods[Injection[RuleHandle]]):
    """Injects faults into a running cluster.

        async with faults.partition("n1"):
            ...
        handle = await faults.lose_reply("sqs", op="SendMessage", first=1)
        await handle.remove()

    Each `Kind` has a method, which takes nodes or a protocol, and the kind's parameters as keyword arguments.

    `addresses` maps node names to host:port, or is a function that returns the current mapping. A duration is a number
    of seconds, a `timedelta`, or text such as "80ms". Every fault expires after `duration`, by default five minutes.

    A fault is in effect on every node that responds when the call returns. The other nodes follow when they are back.
    Methods raise InvalidArgument before anything changes. An injection raises Unavailable if no node responds.
    """

    def __init__(self, addresses: Mapping[str, str] | Callable[[], Mapping[str, str]], dial: Dial = dial_grpc) -> None:
        self._addresses = addresses if callable(addresses) else lambda: addresses
        self._dial = dial
        self._channels: dict[ChannelKey, Channel] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections to the nodes. The rules stay in force."""
        channels = [*self._channels.values()]
        self._channels.clear()
        await asyncio.gather(*(channel.close() for channel in channels))

    # -- rules ---------------------------------------------------------------------------------------------------------

    def add(self, rule: Rule) -> Injection[RuleHandle]:
        """Put a rule into effect. If it has an id, that must be one that the cluster has not seen."""
        return Injection(self._add(rule))

    async def _add(self, rule: Rule) -> RuleHandle:
        """Send a rule to all nodes. If that fails or is cancelled, try to remove it from those that got it."""
        rule = replace(rule, id=rule.id or f"f{secrets.token_hex(4)}")
        await self._check_against_cluster(rule)
        try:
            states = await self._call_all("Add", rule.to_message())
        except BaseException:
            with suppress(TenfoldError):
                await self._remove([rule.id])
            raise
        handle = RuleHandle(rule, lambda: self._remove([rule.id]), self.hits)
        handle.unconfirmed_nodes = {*self._addresses(), *rule.nodes} - {state.node for state in states}
        return handle

    async def _check_against_cluster(self, rule: Rule) -> None:
        """Raise an error if the rule names unknown nodes or reuses an id."""
        states = await self._fetch_fault_tables()
        if not states:
            raise _no_node_responds()
        members = sorted({*self._addresses(), *(member for state in states for member in state.members)})
        for field, names in (("nodes", rule.nodes), ("peers", rule.peers)):
            if unknown := [name for name in names if name not in members]:
                raise invalid(field, f"{unknown[0]!r} is not a node of this cluster; choose from {', '.join(members)}")
        if rule.kind in NETWORK_KINDS and set(rule.nodes) == set(members):
            raise invalid("nodes", f"a {rule.kind} fault needs a node on the other side, and the cluster has no other")
        for state in states:
            if rule.id in state.removed or any(entry.rule.id == rule.id for entry in state.entries):
                raise invalid("id", f"{rule.id!r} has been used before; choose another, or leave it empty")

    async def remove(self, id: str) -> None:
        """End the fault with this id. Raises InvalidArgument if there is none."""
        active_ids = [fault.id for fault in await self.list()]
        if id not in active_ids:
            raise invalid("id", f"{id!r} is not an active fault; active are: {', '.join(active_ids) or 'none'}")
        await self._remove([id])

    async def _remove(self, ids: Iterable[str]) -> None:
        await self._call_all("Remove", fault_pb2.RemoveFaultsRequest(ids=ids))

    async def list(self) -> builtins.list[ActiveFault]:
        """Return the faults in force, oldest first. The list is empty if no node responds."""
        states = await self._fetch_fault_tables()
        removed = {rule_id for state in states for rule_id in state.removed}
        entries: dict[str, fault_pb2.FaultEntry] = {}
        for state in states:
            for entry in state.entries:
                merged = entries.setdefault(entry.rule.id, entry)
                # Each process counts its own hits, and a count only grows, so the highest one is the latest.
                for process, count in [*entry.hits.items()]:
                    merged.hits[process] = max(count, merged.hits[process])
        return [
            ActiveFault(Rule.from_message(entry.rule), sum(entry.hits.values()), entry.expires_in_s)
            for rule_id, entry in entries.items()
            if rule_id not in removed
        ]

    async def hits(self, id: str | None = None) -> builtins.list[Hit]:
        """Return the latest requests that an endpoint fault hit, oldest first. `id` selects a single fault."""
        replies = await self._call_all("Hits", fault_pb2.FaultHitsRequest())
        hits = [Hit.from_message(hit) for reply in replies for hit in reply.hits if id in (None, hit.rule)]
        return sorted(hits, key=lambda hit: hit.time)

    async def heal(self) -> builtins.list[ActiveFault]:
        """Remove all rules that the responding nodes know, and return those that were in force.

        This needs no majority. If no node responds, nothing is removed and the list is empty.
        """
        faults = await self.list()
        states = await self._fetch_fault_tables()
        # This includes a rule that was removed while one node was paused, and that this node still follows.
        if ids := {entry.rule.id for state in states for entry in state.entries}:
            await self._remove(ids)
        return faults

    # -- calls ---------------------------------------------------------------------------------------------------------

    async def _fetch_fault_tables(self) -> builtins.list[fault_pb2.FaultState]:
        """Return the fault table of each node that responds."""
        return await self._call_all("List", fault_pb2.ListFaultsRequest())

    async def _call_all(self, method: str, request: Message) -> builtins.list[Any]:
        """Call every node and return the replies of those that respond.

        A node's INVALID_ARGUMENT, UNAUTHENTICATED or PERMISSION_DENIED is raised, and any other error counts as no
        reply.
        """
        addresses = self._addresses()
        calls = (self._call(address, method, request) for address in addresses.values())
        outcomes = dict(zip(addresses, await asyncio.gather(*calls), strict=True))
        errors = {node: outcome for node, outcome in outcomes.items() if isinstance(outcome, TenfoldError)}
        for error in errors.values():
            if error.code in (Code.INVALID_ARGUMENT, Code.UNAUTHENTICATED, Code.PERMISSION_DENIED):
                raise error
        return [outcome for outcome in outcomes.values() if isinstance(outcome, Message)]

    async def _call(self, address: str, method: str, request: Message) -> Message | TenfoldError | None:
        """Return a node's reply or its error, or None if it does not respond."""
        for _ in range(RECONNECT_ATTEMPTS):
            key = channel_key(address)
            if key not in self._channels:
                self._channels[key] = self._dial(address)
            channel = self._channels[key]
            try:
                reply: Message = await channel.call("Fault", method, request, timeout_s=TIMEOUT_S)
            except TenfoldError as error:
                return error
            except TimeoutError:
                return None
            except ChannelBroken:  # The node may have restarted, and an old channel waits before it reconnects.
                if self._channels.get(key) is channel:
                    del self._channels[key]
                    await channel.close()
            else:
                return reply
        return None


def _no_node_responds() -> TenfoldError:
    return TenfoldError(Code.UNAVAILABLE, "no node of the cluster responds; start the nodes with `tenfold up`")


def _create_method(kind: Kind) -> Callable[..., Injection[RuleHandle]]:
    """Return the method of `Faults` for a kind, with the signature and the documentation of its declaration."""

    def at_nodes(self: Faults, *nodes: Nodes, **arguments: object) -> Injection[RuleHandle]:
        return self.add(Rule.from_arguments(kind, split_nodes(*nodes), arguments))

    def at_endpoint(self: Faults, protocol: str, **arguments: object) -> Injection[RuleHandle]:
        return self.add(Rule.from_arguments(kind, protocol, arguments))

    method: Callable[..., Injection[RuleHandle]] = at_endpoint if kind.spec.at_endpoint else at_nodes
    *leading, _ = inspect.signature(method, annotation_format=Format.FORWARDREF).parameters.values()
    keywords = [parameter.to_keyword() for parameter in kind.spec.all_parameters]
    method.__dict__["__signature__"] = inspect.Signature([*leading, *keywords])
    method.__name__ = method.__qualname__ = kind.method_name
    method.__doc__ = kind.spec.summary
    return method


for _kind in Kind:
    setattr(Faults, _kind.method_name, _create_method(_kind))
