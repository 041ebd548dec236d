"""Two implementations of the register workload's `Store` on the key-value store.

In that workload, callers put, get and compare-and-set a few keys, the registers, and record the outcomes in a history
that must be linearizable. Both implementations are for the simulator.

`ClientStore` uses the real client, and reaches a key through single operations, batches, transactions and scans.

`RawStore` calls nodes directly. The real client follows the leader and retries, so it rarely reveals what a wrong node
would have answered. A raw caller stays with one replica, ignores leader hints and never retries, which puts every reply
into the history. That exposes a deposed leader that still answers, a reported failure that took effect, and a command
that is applied twice.

A command in a session carries a sequence number, by which the shard recognizes a repetition. An error is definite if
the operation certainly had no effect.
"""

import asyncio
import random
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from enum import Enum
from itertools import cycle
from typing import NamedTuple

from tenfold.chaos.selftest.services.kv.side_checks import LINEARIZABLE_LEVELS
from tenfold.chaos.selftest.sim.cluster import CLUSTER_ID, SimCluster
from tenfold.chaos.selftest.sim.runtime.channel import SimChannel
from tenfold.chaos.selftest.workloads.generic.clients import abandon_after, combined_error, raise_unexpected_error
from tenfold.client.core.batch import REPLY_GRACE_S
from tenfold.client.core.retry import classify_failure, error_from_reply
from tenfold.client.kv import Kv
from tenfold.client.kv.results import Compare, CompareAndSet, Condition, Get, KvValue, Put
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.proto.gen import kv_pb2, node_pb2

# How often ClientStore makes each of its choices.
CANCEL_SHARE = 0.01
CANCEL_AFTER_MEAN_S = 0.02
SHORT_DEADLINE_SHARE = 0.06
SHORT_DEADLINE_RANGE_S = (0.05, 1.0)
INDIRECT_PATH_SHARE = 0.3  # use a batch, a scan or a transaction
TTL_SHARE = 0.3
LONG_TTL_MS = 3_000_000  # longer than any run

# How often RawStore makes each of its choices.
RAW_DEADLINE_RANGE_S = (0.1, 0.8)
LEASE_READ_SHARE = 0.6
SESSIONLESS_SHARE = 0.3
REPLAY_SHARE = 0.3  # send an earlier command again first
DUPLICATE_SHARE = 0.4  # send two copies at once
OTHER_NODE_SHARE = 0.5  # send the second copy to a random replica
SWITCH_AFTER_NOT_LEADER_SHARE = 0.8
SWITCH_AFTER_ERROR_SHARE = 0.2

REPLAYABLE_COMMANDS = 2
"""A replay repeats one of this many latest commands."""
NO_SESSION = 0


class AccessPath(Enum):
    """The client method through which a register is read or written."""

    DIRECT = 0
    BATCH_OR_SCAN = 1  # a batch for writes, and a scan for reads
    TRANSACTION = 2


class ShardReply(NamedTuple):
    """What a shard replied to a command: the index of its log entry, and its serialized result."""

    log_index: int
    result: bytes


class ClientStore:
    """Accesses registers through the client. Some calls get a short deadline, and some are cancelled."""

    def __init__(self, kv: Kv, rng: random.Random) -> None:
        self._kv = kv
        self._is_reverse = cycle((True, False))
        self._random = rng

    async def put(self, key: str, value: str, *, deadline_s: float) -> int:
        return await self._write(key, value, expected=None, deadline_s=deadline_s)

    async def compare_and_set(self, key: str, value: str, *, version: int, deadline_s: float) -> int:
        return await self._write(key, value, version, deadline_s)

    async def _write(self, key: str, value: str, expected: int | None, deadline_s: float) -> int:
        """Write through a random path and return the new version. Unless `expected` is None, the version must match."""
        put = Put(key, value, ttl_ms=LONG_TTL_MS if self._random.random() < TTL_SHARE else None)
        async with self._random_time_limit(deadline_s) as limit_s:
            path = self._choose_path()
            if path is AccessPath.BATCH_OR_SCAN:
                entry = put if expected is None else CompareAndSet(key, value, expected)
                return await self._write_in_batch(entry, limit_s)
            if path is AccessPath.TRANSACTION:
                return await self._write_in_transaction(key, put, expected, limit_s)
            if expected is None:
                return await self._kv.put(key, value, ttl_ms=put.ttl_ms, deadline_s=limit_s)
            return await self._kv.compare_and_set(key, value, version=expected, deadline_s=limit_s)

    async def _write_in_batch(self, entry: Put | CompareAndSet, deadline_s: float) -> int:
        """Send a batch of one write, and return the new version or raise the error of that write."""
        (result,) = await self._kv.batch([entry], deadline_s=deadline_s)
        if result.error is not None:
            raise result.error
        return result.version

    async def _write_in_transaction(self, key: str, put: Put, expected: int | None, deadline_s: float) -> int:
        """Run `put` in a transaction and return the new version. Unless `expected` is None, the version must match."""
        compares = [] if expected is None else [Compare(key, Condition.VERSION_EQUAL, expected)]
        outcome = await self._kv.transaction(compares, [put], [Get(key)], deadline_s=deadline_s)
        if not outcome.succeeded:  # The transaction then ran the Get, which has the current version.
            raise TenfoldError(Code.VERSION_MISMATCH, expected=expected, found=outcome.results[0].version)
        return outcome.version

    async def get(self, key: str, *, deadline_s: float) -> KvValue | None:
        """Read through a random path, at one of the linearizable consistency levels."""
        kv = self._kv
        consistency = self._random.choice(LINEARIZABLE_LEVELS)
        async with self._random_time_limit(deadline_s) as limit_s:
            path = self._choose_path()
            if path is AccessPath.BATCH_OR_SCAN:
                next_key = key + "\0"  # the smallest key above `key`
                reverse = next(self._is_reverse)
                scan = kv.scan(start=key, end=next_key, reverse=reverse, consistency=consistency, deadline_s=limit_s)
                values = [KvValue(item.value, item.version) async for item in scan]
                return values[0] if values else None
            if path is AccessPath.TRANSACTION:
                (result,) = (await kv.transaction([], [Get(key)], deadline_s=limit_s)).results
                return KvValue(result.value, result.version) if result.found else None
            return (await kv.get_many([key], consistency=consistency, deadline_s=limit_s))[0]

    def _choose_path(self) -> AccessPath:
        if self._random.random() < INDIRECT_PATH_SHARE:
            return self._random.choice((AccessPath.BATCH_OR_SCAN, AccessPath.TRANSACTION))
        return AccessPath.DIRECT

    @asynccontextmanager
    async def _random_time_limit(self, deadline_s: float) -> AsyncIterator[float]:
        """Yield the deadline for a call: usually `deadline_s`, and sometimes a short random one.

        Sometimes this also cancels the block after a random time, and then raises TenfoldError with UNKNOWN_OUTCOME.
        """
        cancel_after_s = None
        if self._random.random() < CANCEL_SHARE:
            cancel_after_s = self._random.expovariate(1 / CANCEL_AFTER_MEAN_S)
        if self._random.random() < SHORT_DEADLINE_SHARE:
            deadline_s = self._random.uniform(*SHORT_DEADLINE_RANGE_S)
        async with abandon_after(cancel_after_s):
            yield deadline_s


class RawStore:
    """Accesses the registers of one shard without the client and without retries. Failures raise TenfoldError.

    It also duplicates commands, at once or later, to the same node or another. If two copies of a command get
    different answers, that is appended to `violations`.
    """

    def __init__(self, cluster: SimCluster, shard: int, rng: random.Random, violations: list[str]) -> None:
        self._cluster = cluster
        self._shard = shard
        self._random = rng
        self._violations = violations
        self._channels: dict[str, SimChannel] = {}  # by address
        self._node: str | None = None  # the replica in use, or None to choose a new one
        self._session = NO_SESSION
        self._sequence = 0
        self._recent_commands: deque[node_pb2.SubRequest] = deque(maxlen=REPLAYABLE_COMMANDS)
        self._answers: dict[tuple[int, int], ShardReply] = {}  # by session and sequence number

    async def put(self, key: str, value: str, *, deadline_s: float) -> int:
        """Write a value and return its version, which is the index of the log entry that wrote it."""
        op = kv_pb2.KvOp(kind=kv_pb2.KvOp.PUT, key=key.encode(), value=value.encode())
        return (await self._write(op, deadline_s)).index

    async def compare_and_set(self, key: str, value: str, *, version: int, deadline_s: float) -> int:
        """Write a value if the key is at `version`, and return the new version."""
        kind = kv_pb2.KvOp.COMPARE_AND_SET
        op = kv_pb2.KvOp(kind=kind, key=key.encode(), value=value.encode(), expected_version=version)
        reply = await self._write(op, deadline_s)
        result = kv_pb2.KvResult.FromString(reply.body).ops[0]
        if result.code:
            raise TenfoldError(Code(result.code), expected=version, found=result.version)
        return result.version

    async def get(self, key: str, *, deadline_s: float) -> KvValue | None:
        """Read a key under the leader's lease or through a quorum. Return None if it is absent."""
        query = kv_pb2.KvQuery(get=kv_pb2.KvGet(keys=[key.encode()]))
        request = self._build_request(node_pb2.QUERY, query.SerializeToString())
        request.consistency = node_pb2.LEASE if self._random.random() < LEASE_READ_SHARE else node_pb2.LINEARIZABLE
        reply = await self._send(request, deadline_s)
        item = kv_pb2.KvAnswer.FromString(reply.body).items[0]
        return KvValue(item.value, item.version) if item.version else None

    async def _write(self, op: kv_pb2.KvOp, deadline_s: float) -> node_pb2.SubReply:
        """Send a write, usually in a session, and sometimes after replaying an earlier command."""
        command = self._build_request(node_pb2.COMMAND, kv_pb2.KvCommand(ops=[op]).SerializeToString())
        if self._random.random() < SESSIONLESS_SHARE:
            return await self._send(command, deadline_s)
        if self._recent_commands and self._random.random() < REPLAY_SHARE:
            # The replay may fail, but it must not get a different answer.
            old_command = self._random.choice(self._recent_commands)
            raise_unexpected_error(await asyncio.gather(self._send(old_command, deadline_s), return_exceptions=True))
        if self._session == NO_SESSION:
            await self._open_session(deadline_s)
        self._sequence += 1
        command.session = self._session
        command.sequence = self._sequence
        command.low_water = self._sequence - 1  # the shard may forget the results of earlier commands
        return await self._send_with_duplicate(command, deadline_s)

    async def _open_session(self, deadline_s: float) -> None:
        """Open a session.

        Any failure is definite for the write, which has not been sent. It is raised as NOT_LEADER whatever its cause,
        only because the history counts that code as definite.
        """
        try:
            reply = await self._send(self._build_request(node_pb2.OPEN_SESSION), deadline_s)
        except TenfoldError:
            raise TenfoldError(Code.NOT_LEADER, "no session: nothing was sent") from None
        self._session = reply.session
        self._sequence = 0

    async def _send_with_duplicate(self, command: node_pb2.SubRequest, deadline_s: float) -> node_pb2.SubReply:
        """Send a command, sometimes twice concurrently, and keep it for replays if a copy succeeds.

        If all copies fail, give up the session and raise one of their errors. That error is definite only if all are.
        """
        attempts = [self._send(command, deadline_s)]
        if self._random.random() < DUPLICATE_SHARE:
            attempts.append(self._send(command, deadline_s, to_random_node=self._random.random() < OTHER_NODE_SHARE))
        outcomes = await asyncio.gather(*attempts, return_exceptions=True)
        raise_unexpected_error(outcomes)
        for outcome in outcomes:
            if isinstance(outcome, node_pb2.SubReply):
                self._recent_commands.append(command)
                return outcome
        self._session = NO_SESSION  # The command's outcome is unresolved, so the session cannot be used again.
        raise combined_error(outcomes)

    def _build_request(self, mode: node_pb2.Mode.ValueType, body: bytes = b"") -> node_pb2.SubRequest:
        """Return a request to this shard's key-value service. `mode` is QUERY, COMMAND or OPEN_SESSION."""
        return node_pb2.SubRequest(shard=self._shard, capability="kv", mode=mode, body=body)

    async def _send(
        self, request: node_pb2.SubRequest, deadline_s: float, *, to_random_node: bool = False
    ) -> node_pb2.SubReply:
        """Make one attempt, at the current replica or a random one, with a random deadline of at most `deadline_s`.

        After an error, sometimes switch replicas. The answer to a command in a session is compared with earlier ones.
        """
        cluster = self._cluster
        self._node = self._node or self._random.choice(cluster.replica_nodes(self._shard))
        node = self._random.choice(cluster.replica_nodes(self._shard)) if to_random_node else self._node
        deadline_s = min(deadline_s, self._random.uniform(*RAW_DEADLINE_RANGE_S))
        call = node_pb2.CallRequest(cluster_id=CLUSTER_ID, deadline_ms=int(deadline_s * 1000), requests=[request])
        call.requests[0].shard_version = cluster.shard_placement(self._shard).version
        channel = self._channel_to(cluster.address_of(node))
        try:
            call_reply = await channel.call("Node", "Call", call, timeout_s=deadline_s + REPLY_GRACE_S)
            reply: node_pb2.SubReply = call_reply.replies[0]
            if reply.code:
                raise error_from_reply(reply.code, reply.message)
        except (ChannelBroken, TimeoutError, TenfoldError) as failure:
            error, _ = classify_failure(failure)
            switch_share = SWITCH_AFTER_NOT_LEADER_SHARE if error.code is Code.NOT_LEADER else SWITCH_AFTER_ERROR_SHARE
            if self._random.random() < switch_share:
                self._node = None
            raise error from None
        if request.session:
            self._check_same_answer(request, reply)
        return reply

    def _channel_to(self, address: str) -> SimChannel:
        if address not in self._channels:
            self._channels[address] = SimChannel(self._cluster.network, address)
        return self._channels[address]

    def _check_same_answer(self, command: node_pb2.SubRequest, reply: node_pb2.SubReply) -> None:
        """Report a violation if a command with this session and sequence number was answered differently before."""
        answer = ShardReply(reply.index, reply.body)
        first_answer = self._answers.setdefault((command.session, command.sequence), answer)
        if answer != first_answer:
            subject = f"shard {command.shard}: sequence {command.sequence} of session {command.session}"
            self._violations.append(f"{subject} has answers {tuple(first_answer)} and {tuple(answer)}")
