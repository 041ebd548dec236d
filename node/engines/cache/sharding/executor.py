"""Runs Redis commands on the keys of shards that this node serves. The `Router` decides where they run.

A persisted database is also written to "the store", the cluster's replicated key-value store, and a flush is one batch
of such writes. A keyspace is suspended, and serves no command, from a failed flush until its other flushes have ended,
and after a change of mode until the writes of the earlier mode have ended.

Invariant: in a persisted database, a reply is held back until everything that the command wrote or read is committed.
The exception is the write-back mode, which waits only when too many keys are uncommitted.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import cast

from tenfold.client.cache.settings import MEMCACHED_DATABASE
from tenfold.node.engines.cache.commands.notifications import run_and_notify
from tenfold.node.engines.cache.commands.spec import Command
from tenfold.node.engines.cache.environment import DEADLINE_S, Environment
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.memory.scratch import MultiShardKeyspace, copy_back, is_outdated
from tenfold.node.engines.cache.reply import Context, PendingReply, Reply, reply_after_all
from tenfold.node.engines.cache.reply_limit import encode_long_result, encode_result
from tenfold.node.engines.cache.resp import OK_REPLY, RESP2, Raw, Result, encode, is_long
from tenfold.node.engines.cache.scripting.runner import ScriptRunner
from tenfold.node.engines.cache.sharding.handover import Handover
from tenfold.node.engines.cache.sharding.leases import Leases
from tenfold.node.engines.cache.sharding.shard_state import ShardState

LocalKeys = dict[bytes, ShardState]
"""Keys that this node serves, each with the state of its shard."""
KeysBySpace = dict[Keyspace, list[bytes]]


def find_conflict(context: Context, local_keys: LocalKeys, *, write: bool = False) -> ShardState | None:
    """Return a shard in which another client has locked one of the keys, or, for a write, in which one is busy.

    Returns None if there is no conflict. A key is busy while it is being written in the store or read on a thread.
    The lock of a prepared transaction counts too, unless the client had locked the key before, and so precedes it.
    """
    for key, state in local_keys.items():
        holder = state.locks.get((context.db, key))
        if holder is not None and holder != context.lock_token:
            return state
        space = state.space(context.db)
        store = space.store
        if write and key in space.busy_keys:
            if store is not None and store.is_written_externally(key):
                _claim(context, local_keys)
            # The external write for which the key is reserved is itself waiting for the lock.
            is_reserved_behind_lock = holder is not None and store is not None and store.is_reserved(key)
            if space.busy_keys[key] > is_reserved_behind_lock:
                return state
        if holder is None and store is not None and store.is_prepared(key):
            return state
    return None


def _claim(context: Context, local_keys: LocalKeys) -> None:
    """Claim all keys of a command that waits for an external write, because it needs them at the same moment."""
    for key, state in local_keys.items():
        if (store := state.space(context.db).store) is not None:
            store.claim(key)


def _group_keys(spaces: dict[bytes, Keyspace]) -> KeysBySpace:
    """Group a command's keys by their keyspace. `spaces` gives the keyspace of each key."""
    keys_by_space: KeysBySpace = {}
    for key, space in spaces.items():
        keys_by_space.setdefault(space, []).append(key)
    return keys_by_space


def _as_one_keyspace(spaces: dict[bytes, Keyspace]) -> Keyspace:
    """Return the keyspace that all the keys share, or a view that combines the keyspaces of their shards."""
    distinct = set(spaces.values())
    return distinct.pop() if len(distinct) == 1 else cast("Keyspace", MultiShardKeyspace(spaces))


def _finish_writes(spaces: dict[bytes, Keyspace], written_words: Sequence[bytes] = ()) -> None:
    """Delete the containers that a command left empty, and update the default TTL and size of its other keys."""
    for key, space in spaces.items():
        space.finish_write(key, written_words)


def _pending_commits(keys_by_space: KeysBySpace) -> list[PendingReply]:
    """Return the commits that the reply to a command on these keys must wait for."""
    commits: list[PendingReply] = []
    for space, keys in keys_by_space.items():
        if space.store is not None:
            commits += space.store.writes.pending_commits(keys)
    return commits


class LocalExecutor:
    """Executes commands in memory. The caller has checked that this node holds the leases of their shards."""

    def __init__(self, env: Environment, handover: Handover, leases: Leases) -> None:
        self._env = env
        self._handover = handover
        self._leases = leases
        self.turn = 0
        """What is cached for one client, such as the routes to shards, is valid only while this stays the same."""
        self.scripts = ScriptRunner(self._env.monotonic)
        self.shard_scan_lock = asyncio.Lock()
        """Admits one operation on a whole shard per iteration of the event loop."""
        self.abandoned_tokens: set[bytes] = set()
        """The lock tokens of nodes whose link has just broken. No lock is granted to them."""

    def begin_turn(self) -> None:
        """Note that the node starts to serve another client, or the same one after a pause."""
        self.turn += 1

    def run_locally(
        self,
        command: Command,
        local_keys: LocalKeys,
        context: Context,
        args: list[bytes],
        function: Callable[..., Result] | None = None,
    ) -> Reply:
        """Run a command on keys of one or more shards without yielding, and then evict keys if memory is full.

        `function`, if given, is called in place of the command's own. An error is returned as the reply. The reply is
        pending if it waits for a commit or for invalidations, or is so long that it is encoded in slices.
        """
        spaces = {key: state.space(context.db) for key, state in local_keys.items()}
        keys_by_space = _group_keys(spaces)
        try:
            self._check_allowed(command, keys_by_space, args)
            result = self._call(command, function or command.function, _as_one_keyspace(spaces), context, args)
        except RedisError as error:
            _finish_writes(spaces)
            error_reply = encode(error, RESP2)
            commits = _pending_commits(keys_by_space)  # An error such as WRONGTYPE reveals what a key holds.
            return reply_after_all(commits, error_reply) if commits else error_reply
        if command.write:
            # A command such as LMOVE stores the element that it returns, so that counts towards the size.
            _finish_writes(spaces, [*args, result] if type(result) is bytes else args)
        commits = _pending_commits(keys_by_space)
        if self._env.memory.over_limit:
            self._env.memory.evict()
        if self._env.changes.followers and command.write and context.db != MEMCACHED_DATABASE:
            commits += self._env.changes.pending_deliveries()
        if commits:
            return reply_after_all(commits, encode_result(command, result, context.proto))
        return self._encode_result(command, result, context.proto)

    def _check_allowed(self, command: Command, keys_by_space: KeysBySpace, args: list[bytes]) -> None:
        """Raise RedisError if the command writes more than the store accepts."""
        if command.write:
            for space, keys in keys_by_space.items():
                if space.store is not None:
                    space.store.check_limits(command.name, keys, args)

    def _call(
        self, command: Command, function: Callable[..., Result], space: Keyspace, context: Context, args: list[bytes]
    ) -> Result:
        """Call `function` with the command's arguments, and publish a write's keyspace notifications if enabled."""
        if command.write and self._env.memory.notifier.enabled and context.db != MEMCACHED_DATABASE:
            return run_and_notify(command, function, space, args)
        return function(space, *args[1:])

    def run_on_key(self, command: Command, space: Keyspace, context: Context, args: list[bytes]) -> Reply | None:
        """Run a single-key command without yielding, and return its reply, or None if the command has to wait.

        This is the fast path of `run_locally`. It too returns an error as the reply, and evicts keys if memory is full.
        A command has to wait while the keyspace is suspended or a prepared transaction has locked its key, and a write
        also while its key is busy (see `find_conflict`). It leaves out two steps of `run_locally`:

        - It neither publishes keyspace notifications nor waits for invalidations, so the router does not call it while
          those are needed.
        - It does not count a returned value towards the key's size. Only a command on several keys, such as LMOVE,
          stores an element of any size that is not among its arguments. HINCRBYFLOAT and XADD store just a number or
          an ID, which the size of a large container may omit until it is next measured.
        """
        key = args[1]
        write = command.write
        if space.suspended or (write and key in space.busy_keys):
            return None
        store = space.store
        if store is not None and store.locks.by_key and store.is_prepared(key):
            return None
        try:
            if write and store is not None:
                store.check_limits(command.name, [key], args)
            result = command.function(space, *args[1:])
        except RedisError as error:
            space.finish_write(key)
            error_reply = encode(error, RESP2)
            flush = None if store is None else store.writes.flush_to_wait_for([key])
            return error_reply if flush is None else flush.hold_reply(error_reply, self.turn)
        if write:
            space.finish_write(key, args)
        flush = None if store is None else store.writes.flush_to_wait_for([key])
        if self._env.memory.over_limit:
            self._env.memory.evict()
        if flush is not None:
            return flush.hold_reply(encode_result(command, result, context.proto), self.turn)
        if type(result) in (bytes, str, int):  # These are never sliced, so this saves two calls.
            return encode(result, RESP2)
        return self._encode_result(command, result, context.proto)

    def put_strings(self, space: Keyspace, pairs: dict[bytes, bytes], pending: PendingReply) -> None:
        """Store several strings for the router's batches of SETs, and evict keys if memory is full.

        `pending` is set to OK at once, or in a persisted database when the next flush is committed.
        """
        space.put_strings(pairs)
        if space.store is None:
            pending.set_reply(OK_REPLY)
        else:
            space.store.writes.hold_reply(pending, OK_REPLY)
        if self._env.memory.over_limit:
            self._env.memory.evict()

    def _encode_result(self, command: Command, result: Result, proto: int) -> Reply:
        """Encode a result. A long one is encoded in slices, so that other clients are served in between."""
        if is_long(result):
            return self._env.spawn_reply(encode_long_result(command, result, proto, self._env.slices))
        return encode_result(command, result, proto)

    async def run_in_thread(
        self,
        command: Command,
        local_keys: LocalKeys,
        context: Context,
        args: list[bytes],
        spaces: dict[bytes, Keyspace],
        snapshot: Keyspace,
    ) -> Reply | None:
        """Run a slow command on a snapshot of its keys, while writes to them wait. Then apply its changes atomically.

        `spaces` gives the keyspace of each key, and `snapshot` is a scratch keyspace that shares their values.
        The caller has marked the keys as busy when it took the snapshot, and this releases them.
        Returns None, with nothing changed, if this node has lost the leadership of a shard meanwhile, or if the
        database was emptied or got another mode.
        The command's RedisError is returned as the reply, and waits for commits as in `run_locally`.
        """
        values_before = snapshot.data.copy()
        states = list(dict.fromkeys(local_keys.values()))

        def compute_reply() -> Raw | RedisError:
            try:
                return Raw(encode_result(command, command.function(snapshot, *args[1:]), context.proto))
            except RedisError as error:
                return error

        def apply_changes(target: Keyspace, *_: bytes) -> Raw:
            if isinstance(outcome, RedisError):
                raise outcome  # `run_locally` turns it into the reply.
            copy_back(values_before, snapshot, target, spaces)
            return outcome

        try:
            outcome = await asyncio.to_thread(compute_reply)
            with suppress(RedisError):  # Another node leads.
                current_states = [await self._leases.wait_for_lease(state.replica.shard) for state in states]
                # A new term replaces a shard's state, and a change of mode its keyspace.
                is_same = current_states == states and all(
                    state.spaces.get(context.db) is spaces[key] for key, state in local_keys.items()
                )
                if is_same and not is_outdated(snapshot, spaces):
                    return self.run_locally(command, local_keys, context, args, apply_changes)
            return None
        finally:  # Whatever the outcome, the writes that wait for these keys may run now.
            for key, space in spaces.items():
                space.busy_keys -= Counter({key: 1})  # Unlike `busy_keys[key] -= 1`, this removes a count of 0.
            for state in states:
                state.wake_lock_waiters()

    def release_abandoned_locks(self, tokens: set[bytes]) -> None:
        """Release the locks of a node whose link has broken, and refuse the locks that it is still waiting for."""
        self.abandoned_tokens |= tokens
        asyncio.get_running_loop().call_later(DEADLINE_S, self.abandoned_tokens.difference_update, tokens)
        for state in self._handover.shard_states:
            if state is None:
                continue
            for token in sorted(tokens.intersection(state.locks.values())):
                state.unlock([db_key for db_key, holder in state.locks.items() if holder == token], token)
