"""The classes of the services, and a way to run all operations of a table."""

from contextlib import suppress

from tenfold.chaos.selftest.sequences import dice
from tenfold.chaos.selftest.sequences.replies import Incomparable
from tenfold.chaos.selftest.sequences.table import Role, reply_of
from tenfold.client.blob import Blob, SyncBlob
from tenfold.client.cache import Cache, SyncCache
from tenfold.client.kv import Kv
from tenfold.client.lock import Lock
from tenfold.client.queue import Queue, SyncQueue
from tenfold.client.stream import Stream, SyncStream

CLASSES = {
    "kv": (Kv,),
    "lock": (Lock,),
    "queue": (Queue, SyncQueue),
    "stream": (Stream, SyncStream),
    "blob": (Blob, SyncBlob),
    "cache": (Cache, SyncCache),
}
"""A service's API is what its class defines, and those inherited methods that the blocking client offers."""


NO_SETTINGS = {"self", "deadline_s"}


def public_methods(service):
    names = {name for owner in CLASSES[service] for name in vars(owner) if not name.startswith("_")}
    methods = {name: getattr(CLASSES[service][0], name, None) for name in names}
    return {name: method for name, method in methods.items() if getattr(method, "__name__", "") == name}


async def run_every_operation(table, side, number, shared=None):
    draws = dice.Dice(f"{table.name}/{number}", side.conditions)
    objects = table(side, number, shared)
    operations = table.operations()
    roles = [Role.FILLS, Role.READS, Role.CHANGES, Role.DRAINS]
    ordered = sorted(operations.values(), key=lambda entry: (roles.index(entry.role), -entry.weight))
    for entry in [*map(operations.get, table.opening), *ordered, *ordered]:
        with suppress(Incomparable):
            await reply_of(getattr(objects, entry.name)(**draws.arguments(entry.arguments)))
    await reply_of(objects.contents())
    await objects.close()
