"""Whole nodes in virtual time, with the blob engine's background work, the placement driver and an operator."""

import asyncio
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.local.placement import PlacementOperations
from tenfold.node.config import MemberConfig
from tenfold.node.engines.blob.background import BlobTasks
from tenfold.node.engines.blob.chunk_service import ChunkService
from tenfold.node.storage.chunks import ChunkFiles
from tenfold.node.storage.folder import RealFolder
from tests.node.cluster_world import ClusterWorld

LIMITS = replace(DEFAULT, blob_periods_percent=20)


async def run_inline(function, *arguments):
    return function(*arguments)


class Operator(PlacementOperations):
    """The commands of a cluster handle, without processes and directories."""

    def _check_node_name(self, node):
        pass

    remove = PlacementOperations._remove_member


class BlobCluster(ClusterWorld):
    """Each node keeps its chunk files in a real folder below `root`, which survives its crashes."""

    def __init__(self, root, *, zones="", limits=LIMITS, **options):
        super().__init__(limits=limits, **options)
        self.root = root
        self.tasks = {}
        if zones:
            self.members = [
                MemberConfig(*member, zone) for member, zone in zip(self.addresses.items(), zones, strict=True)
            ]

    def _set_up(self):
        super()._set_up()
        self.operator = Operator(NodeClient(self.dial(self.process("operator"))), lambda: [*self.addresses.values()])

    def _ports(self, name):
        files = ChunkFiles(RealFolder(self.root / name), 1)
        tasks = self.tasks[name] = BlobTasks(ChunkService(files, Path(), run_inline))
        ports = super()._ports(name)
        return ports | {"serve": lambda handlers, address: ports["serve"]([*handlers, *tasks.handlers], address)}

    async def _start_node(self, name, node):
        await super()._start_node(name, node)
        self.loop.start(self.processes[name], self._run_tasks(name, node), f"blobs of {name}")

    async def _run_tasks(self, name, node):
        async def start_client():
            while True:
                client = Client([node.address], dial=node.ports.dial, clock=node.ports.clock)
                try:
                    await client.start()
                except TenfoldError:
                    await asyncio.sleep(0.2)
                else:
                    self.tasks[name].configure_client(client, name)
                    return client

        started = asyncio.ensure_future(start_client())
        await self.tasks[name].run(SimpleNamespace(node=node, peer_streams=None, client=lambda: started))

    def files(self, *nodes):
        """Return the paths of the nodes' chunk files."""
        return sorted(path for node in nodes for path in self.root.glob(f"{node}/*"))

    def spares(self):
        """Return the nodes without a replica of shard 1."""
        return sorted(set(self.names) - {replica.node for replica in self.row(1).replicas})
