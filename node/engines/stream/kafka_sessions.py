"""Keeps Kafka's consumers and the Python client's consumers out of each other's groups.

The two kinds cannot divide partitions between them, so a group has one kind at a time. The group store (store.py)
decides which. There, all Kafka members of a group share one session, which excludes native members and is excluded by
them. The coordinator renews it as it serves their requests, and ends it with the last member. It is a lease in shard
time, so it also ends if no Kafka client ever reaches the next coordinator.

Invariant: when a Kafka member is served, the shared session lasts at least as long as its own. The shard runs renewals
and ends in the order in which they are proposed.
"""

from collections import Counter
from collections.abc import KeysView
from contextlib import suppress
from typing import NamedTuple, cast

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.types import SHARD_DATABASE
from tenfold.node.engines.background import commit_locally
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.stream import error_codes
from tenfold.node.engines.stream.consumer_group import GroupError
from tenfold.node.engines.stream.store import Store
from tenfold.node.replication.replica import Replica
from tenfold.proto.gen.stream_group_pb2 import GroupOp
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp, TxnResults

RENEWAL_INTERVAL_MS = 10_000
"""A renewal adds this to the member's session timeout, so a group needs only one in this time."""


class NativeMembersError(GroupError):
    """The group has members of the Python client."""


class _Lease(NamedTuple):
    term: int
    until_ms: int


class KafkaSessions:
    """The shared sessions that one coordinator has renewed. In each call, `replica` leads the shard of `group`."""

    def __init__(self) -> None:
        self._leases: dict[str, _Lease] = {}
        self._renewals = Counter[str]()  # those in flight, by group

    @property
    def groups(self) -> KeysView[str]:
        return self._leases.keys()

    async def renew(self, replica: Replica, group: str, timeout_s: float) -> None:
        """Make the session last for at least `timeout_s`. Raises NativeMembersError, or GroupError if a write fails."""
        needed = _Lease(replica.core.term, replica.clock.time_ms + round(timeout_s * 1000))
        if group in self._leases and self._leases[group] >= needed:
            return
        duration_ms = round(timeout_s * 1000) + RENEWAL_INTERVAL_MS
        self._renewals[group] += 1
        try:
            await _commit(replica, group, GroupOp(kind=GroupOp.KAFKA_BEAT, silent_ms=duration_ms))
        finally:
            self._renewals -= Counter((group,))
        renewed = needed._replace(until_ms=needed.until_ms + RENEWAL_INTERVAL_MS)
        self._leases[group] = max(renewed, self._leases.get(group, renewed))

    async def end(self, replica: Replica, group: str) -> None:
        """End the session of an empty group, unless a member is about to join. If the write fails, it expires."""
        if group not in self._renewals:
            self.forget(group)
            with suppress(GroupError):
                await _commit(replica, group, GroupOp(kind=GroupOp.KAFKA_LEAVE))

    def forget(self, group: str) -> None:
        self._leases.pop(group, None)


def has_native_members(replica: Replica, group: str) -> bool:
    """Return whether a group has members of the Python client, in the applied state of its shard's leader."""
    machine = cast(DatabaseMachine, replica.applier.machines[SHARD_DATABASE])
    view = replica.state.view(SHARD_DATABASE)
    if not machine.used(view):
        return False
    store: Store = machine.reader(view).store(Store.service_name)
    return store.has_native_members(group.encode(), replica.clock.time_ms)


async def _commit(replica: Replica, group: str, op: GroupOp) -> None:
    """Run an operation of the group store. It is proposed before this yields to the event loop."""
    step = Txn(ops=[TxnOp(layer=Store.service_name, key=group.encode(), body=op.SerializeToString())])
    try:
        (result,) = TxnResults.FromString(await commit_locally(replica, SHARD_DATABASE, TxnCommand(ops=[step]))).ops
    except TenfoldError:
        raise GroupError(error_codes.NOT_COORDINATOR) from None
    if result.code == Code.CONDITION_FAILED:
        raise NativeMembersError(error_codes.INCONSISTENT_GROUP_PROTOCOL, result.message)
    if result.code:
        raise GroupError(error_codes.NOT_COORDINATOR)
