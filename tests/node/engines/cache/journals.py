"""Find a durable database's leader, and hold back its journal."""

import asyncio

from tenfold.node.engines.cache.durable.journal import Journal


def leader_and_others(world):
    leader = world.leader(1).config.node
    return leader, *(name for name in world.nodes if name != leader)


class HeldJournal:
    """Stops the leader for good when `when` accepts an entry, after that entry is committed."""

    def __init__(self, monkeypatch, when):
        self.reached = asyncio.Event()
        append = Journal._append

        async def append_and_stop(instance, writes):
            index = await append(instance, writes)
            if not self.reached.is_set() and when(writes):
                self.reached.set()
                await asyncio.Event().wait()
            return index

        monkeypatch.setattr(Journal, "_append", append_and_stop)
