"""Run Redis commands on a keyspace, without a node."""

from tenfold.node.engines.cache.commands.table import PUBLIC
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.memory.usage import NodeMemory
from tenfold.node.engines.cache.resp import encode


def new_keyspace():
    return Keyspace(0, lambda: 1000, NodeMemory(1 << 30), lambda db, key: None)


def last_reply(space, commands):
    """Run commands that are separated by semicolons, and return the last RESP2 reply on one line."""
    for text in commands.split("; "):
        args = [b"" if word == "''" else word.encode() for word in text.split()]
        command = PUBLIC[args[0]]
        try:
            reply = encode(command.function(space, *args[1:]), 2)
        except RedisError as refusal:
            reply = encode(refusal, 2)
        for key in command.keys(args):
            space.finish_write(key)
    return reply.decode().removesuffix("\r\n").replace("\r\n", " ")
