"""Runs a single Redis command, such as MSET or RENAME, whose keys are on several nodes.

One node coordinates the command. It locks all the keys, so that no client sees a partial result, and then uses one of
three strategies: split the command by node, move one list element, or run the command on copies of the values. The
command is isolated but not atomic: a crash can leave it partly applied.

`args` is the whole command, including its name, and `keys` are the keys among its arguments. Each strategy returns the
encoded reply. Names that start with an underscore, such as `_DUMP`, are internal commands between nodes.
"""

import asyncio
from itertools import chain

from tenfold.node.engines.cache.commands.arguments import keyword
from tenfold.node.engines.cache.commands.generic import export_key, import_key
from tenfold.node.engines.cache.commands.notifications import run_and_notify
from tenfold.node.engines.cache.commands.table import TABLE
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.errors import wrong_arity
from tenfold.node.engines.cache.memory.events import Message
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.memory.scratch import scratch_keyspace
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.reply_limit import encode_result
from tenfold.node.engines.cache.resp import OK_REPLY, encode
from tenfold.node.engines.cache.transactions.locks import KeyLocks, group_keys_by_node, retry_until_served

SPLITTABLE = frozenset(("DEL", "EXISTS", "MGET", "MSET", "TOUCH", "UNLINK"))
"""Each node runs these on its own keys, and the replies are merged."""
LIST_MOVES = frozenset(("LMOVE", "RPOPLPUSH"))


async def run_across_nodes(engine: CacheEngine, context: Context, *words: bytes) -> bytes:
    """Handle `_ACROSS`: run a command whose keys are on several nodes, with this node as the coordinator.

    `words` is the client's command, including its name.

    No write is repeated. Only taking the locks can fail with TRYAGAIN, which starts another attempt. The commands that
    run under the locks wait in the router for their shard's leader instead.
    """
    args = list(words)
    command = TABLE[args[0].upper()]
    keys = command.keys(args)
    if command.name in SPLITTABLE:
        strategy = _split_and_merge
    elif command.name in LIST_MOVES:
        strategy = _move_list_element
    else:
        strategy = _run_on_copies
    return await retry_until_served(lambda: strategy(engine, context, args, keys))


async def _split_and_merge(engine: CacheEngine, context: Context, args: list[bytes], keys: list[bytes]) -> bytes:
    """Run a command on each node's share of the keys, and merge the replies.

    A *share* is the list of the keys that one node serves.

    The first share that fails raises its error and releases the locks. The other shares may still take effect.
    """
    name = args[0].upper()
    if name == b"MSET" and len(args) % 2 == 0:  # The name must be followed by whole pairs of a key and a value.
        raise wrong_arity("MSET")
    async with KeyLocks(engine, context, keys) as locked_context:
        shares = list(group_keys_by_node(engine, context, keys).values())
        commands = _split_mset(args, shares) if name == b"MSET" else [[name, *share] for share in shares]
        replies = await asyncio.gather(*(engine.router.query(locked_context, command) for command in commands))
    if name == b"MSET":
        return OK_REPLY
    if name == b"MGET":  # Put the values back into the order of the client's keys.
        by_key = dict(zip(chain.from_iterable(shares), chain.from_iterable(replies), strict=True))
        return encode_result(TABLE[name], [by_key[key] for key in keys], context.proto)
    return encode(sum(replies), context.proto)  # DEL, EXISTS, TOUCH and UNLINK return counts.


def _split_mset(args: list[bytes], shares: list[list[bytes]]) -> list[list[bytes]]:
    """Split `MSET key value ...` into one MSET for each share of the keys. A repeated key gets its last value."""
    values = dict(zip(args[1::2], args[2::2], strict=True))
    return [[b"MSET", *chain.from_iterable((key, values[key]) for key in share)] for share in shares]


async def _move_list_element(engine: CacheEngine, context: Context, args: list[bytes], keys: list[bytes]) -> bytes:
    """Move one element without copying the lists.

    It is pushed before it is popped, so a failure between the two steps leaves it in both lists.
    """
    source, destination = keys
    if args[0].upper() == b"RPOPLPUSH":
        source_side, destination_side = b"RIGHT", b"LEFT"
    else:
        source_side, destination_side = args[3:5]  # LMOVE source destination LEFT|RIGHT LEFT|RIGHT
    from_left = keyword(source_side, b"LEFT", b"RIGHT") == b"LEFT"
    to_left = keyword(destination_side, b"LEFT", b"RIGHT") == b"LEFT"
    async with KeyLocks(engine, context, keys) as locked_context:
        element = await engine.router.query(locked_context, [b"LINDEX", source, b"0" if from_left else b"-1"])
        if element is not None:
            await engine.router.query(locked_context, [b"LPUSH" if to_left else b"RPUSH", destination, element])
            await engine.router.query(locked_context, [b"LPOP" if from_left else b"RPOP", source])
        return encode(element, context.proto)


async def _run_on_copies(engine: CacheEngine, context: Context, args: list[bytes], keys: list[bytes]) -> bytes:
    """Copy the values to this node, run the command on the copies, and write back those that it changed.

    The copies are in a temporary (scratch) keyspace. The command's keyspace notifications are published after the
    writes.
    """
    command = TABLE[args[0].upper()]
    keys = list(dict.fromkeys(keys))
    async with KeyLocks(engine, context, keys) as locked_context:
        changed_keys: set[bytes] = set()
        space = scratch_keyspace(engine.env.clock, lambda db, key: changed_keys.add(key), db=context.db)
        # `_DUMP` and `_RESTORE` transfer a serialized value. An empty one stands for a missing key.
        dumps = await asyncio.gather(*(engine.router.query(locked_context, [b"_DUMP", key]) for key in keys))
        before = {key: dump or b"" for key, dump in zip(keys, dumps, strict=True)}
        for key, dump in before.items():
            import_key.function(space, key, dump)
        changed_keys.clear()  # Importing the copies is not a change.
        notifications = _collect_notifications(space, context.db, engine.env.memory.notifier.flags)
        reply = encode_result(command, run_and_notify(command, command.function, space, args), context.proto)
        if command.write:
            for key in keys:
                space.finish_write(key)  # This deletes a container that the command has emptied.
            after = {key: export_key.function(space, key) or b"" for key in keys}
            for key in _order_writes(before, after):
                if key in changed_keys:
                    await engine.router.query(locked_context, [b"_RESTORE", key, after[key]])
        if notifications:
            engine.env.memory.notifier.publish(notifications)
        return reply


def _collect_notifications(space: Keyspace, db: int, flags: str) -> list[Message]:
    """Return a list to which a scratch keyspace appends its notifications from now on, as if it were database `db`.

    `flags` is the value of `notify-keyspace-events`.
    """
    notifications: list[Message] = []
    space.db = db
    space.notifier.configure(flags)
    space.notifier.publish = notifications.extend
    return notifications


def _order_writes(before: dict[bytes, bytes], after: dict[bytes, bytes]) -> list[bytes]:
    """Order the keys so that a crash between two writes can duplicate data that moves, but cannot lose it.

    Both arguments map keys to serialized values, which are empty for a missing key. Values that grew come first, as
    the destination of SMOVE does. Deleted keys come last, as the source of RENAME does.
    """
    grown = [key for key, dump in after.items() if len(dump) > len(before[key])]
    not_grown = [key for key, dump in after.items() if 0 < len(dump) <= len(before[key])]
    deleted = [key for key, dump in after.items() if not dump]
    return grown + not_grown + deleted
