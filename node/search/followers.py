"""One follower for each replica of this node; its folder goes with the replica.

Law: where there is no index, there is nothing of it but a look at what was applied, at most once in `LOOK_S`.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import Spawn
from tenfold.node.replica import Replica
from tenfold.node.search.follower import Follower
from tenfold.node.shards import KNOWS_LEASES, Shards
from tenfold.node.storage.threads import Threads
from tenfold.proto.gen.search_pb2 import SearchQuery

THREADS = 4


class Followers:
    def __init__(self, folder: Path, shards: Shards, spawn: Spawn, all_know: Callable[[str], bool]) -> None:
        self._folder, self._spawn, self._shards = folder, spawn, shards
        self._leases = partial(all_know, KNOWS_LEASES)
        self._threads = Threads(THREADS, "search")
        self._open: dict[Replica, Follower] = {}
        for replica in shards.replicas.values():
            self._opened(replica)
        shards.on_opened.append(self._opened)
        shards.on_closed.append(self._closed)
        here = {each.folder for each in self._open.values()}
        for path in folder.glob("*"):
            if path not in here:
                shutil.rmtree(path, ignore_errors=True)

    async def reached(self, shard: int, asked: SearchQuery) -> bytes:
        """What the replica on this node answers, without a wire."""
        if (replica := self._shards.replicas.get(shard)) not in self._open:
            raise TenfoldError(Code.NOT_LEADER)
        return await self._open[replica].search(asked)

    def _opened(self, replica: Replica) -> None:
        machine: Any = replica.applier.machines.get("txn")
        if machine is not None:
            folder = self._folder / f"{replica.shard}.{replica.core.replica}"
            follower = self._open[replica] = Follower(
                folder, replica, machine, self._threads, self._spawn, self._leases
            )
            machine.on_applied.append(follower.wake)
            machine.beside = follower.answer
            follower.wake()

    def _closed(self, replica: Replica) -> None:
        if (follower := self._open.pop(replica, None)) is not None:
            follower.close()
