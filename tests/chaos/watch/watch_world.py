"""Watchers beside real nodes, in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count
from random import Random
from types import SimpleNamespace

from tenfold.chaos.selftest.history import read_history
from tenfold.chaos.watch.ownership import ProcessId
from tenfold.chaos.watch.stores import DEADLINE_S
from tenfold.chaos.watch.verdict import check_watch
from tenfold.chaos.watch.watcher import Environment, Watcher
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.local.admin import AdminClient
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.local.reset import reset_cluster
from tenfold.node.engines.reset.background import ResetTasks
from tenfold.proto.gen.fault_pb2 import FaultEntry, FaultState
from tests.client.cache.cache_world import CacheWorld


class RunningWatcher:
    """A watcher, and the figures that a display would have shown."""

    def __init__(self, world, watcher, client, path):
        self.watcher = watcher
        self.client = client
        self.path = path
        self.notices = []
        self._world = world
        self._task = asyncio.create_task(watcher.run())

    def look(self):
        figures = self.watcher.take_figures()
        self.notices += [notice.text for notice in figures.notices]
        return figures

    def rows(self):
        return {row.service: row for row in self.look().services}

    async def until(self, condition, description, timeout_s=30):
        """Wait until the figures meet the condition, and return them."""
        async with asyncio.timeout(timeout_s):
            while not condition(figures := self.look()):
                assert not self._task.done(), (description, self._task.result(), self.notices)
                await asyncio.sleep(0.1)
        return figures

    async def until_notice(self, text):
        """Wait for a notice with this text, return it, and forget it and those before it."""
        await self.until(lambda _: any(text in notice for notice in self.notices), text)
        position = next(position for position, notice in enumerate(self.notices) if text in notice)
        notice, self.notices = self.notices[position], self.notices[position + 1 :]
        return notice

    async def until_acknowledged(self, writes):
        """Wait until each service but the locks has acknowledged this many further writes."""
        goals = {name: row.acknowledged + writes * (name != "locks") for name, row in self.rows().items()}
        await self.until(lambda now: all(row.acknowledged >= goals[row.service] for row in now.services), "writes")

    async def finish(self):
        """Stop the watcher, and return the check of the history that it has written."""
        self.watcher.stopping.set()
        await self._task
        self.watcher.write_history(self.path)
        return check_watch(read_history(self.path), self.path)

    async def kill(self):
        await cancel_and_wait([self._task])
        await self.client.close()


class WatchWorld(CacheWorld):
    """`user` is a client that is not a watcher's. The nodes list the fault `rules`, but do not apply them."""

    def __init__(self, folder, **options):
        super().__init__(**{"shards": 2, **options})
        self._folder = folder
        self._timeout = asyncio.timeout(600)
        self._numbers = count(1)
        self._resets = {}
        self.rules = []

    async def __aenter__(self):
        await super().__aenter__()
        self.user = await self.connect("user")
        return self

    def _ports(self, name):
        self.redis_addresses.setdefault(name, f"10.0.0.{name[1:]}:6379")
        ports = super()._ports(name)
        resets = self._resets[name] = ResetTasks()
        unused = dict.fromkeys(("add", "remove", "hits", "exchange", "claim"))
        engines = [*resets.handlers, ("Fault", SimpleNamespace(list=self._list_rules, **unused))]
        return ports | {"serve": lambda handlers, address: ports["serve"]([*handlers, *engines], address)}

    async def _list_rules(self, request, context):
        return FaultState(entries=[FaultEntry(rule=rule.to_message()) for rule in self.rules])

    async def _start_node(self, name, node):
        await super()._start_node(name, node)
        host = SimpleNamespace(node=node, reset_hooks=self.reset_hooks[name], responsive_peers=list)
        node.ports.spawn(self._resets[name].run(host), "resets")

    @asynccontextmanager
    async def watching(self, process=None, *, kills_holders=False):
        """Run a watcher. By default, its process is on a host of its own."""
        number = next(self._numbers)
        client = await self.connect(f"watcher-{number}", deadline_s=DEADLINE_S)
        process = process or ProcessId(f"host {number}", 1, "1")
        environment = Environment(lambda: round(self.loop.time() * 1e9), Random(number), process)
        watcher = Watcher(client, kills_holders=kills_holders, environment=environment)
        await watcher.start()
        running = RunningWatcher(self, watcher, client, self._folder / f"history-{number}.jsonl")
        try:
            yield running
        finally:
            await running.kill()

    async def reset(self):
        nodes = NodeClient(self.dial(self.process("operator")))
        await reset_cluster(AdminClient(nodes, lambda: list(self.addresses.values())), timeout_s=30)
        await nodes.close()

    async def list_data(self):
        """Return the names of all that is stored."""
        user = self.user
        return sorted(
            [
                *[entry.key.decode() async for entry in user.kv.scan()],
                *(queue.name for queue in await user.queue.list()),
                *(topic.topic for topic in await user.stream.list()),
                *(bucket.name for bucket in await user.blob.buckets()),
                *(lock.name for lock in await user.lock.list()),
                *[key.decode() for db in (0, 14) for key in await user.cache.run("KEYS", "*", db=db)],
            ]
        )
