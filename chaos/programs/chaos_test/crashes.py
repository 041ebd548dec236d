"""The faults of an experiment that end or freeze a node's process: `kill`, `pause`, `power` and `wipe`."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tenfold.chaos.programs.runtime.experiment import KILL, PAUSE, POWER
from tenfold.cluster.faults.handles import Handle
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.lock import directory_lock
from tenfold.cluster.local.power import cut_power


async def take_down(cluster: ClusterHandle, kind: str, nodes: Sequence[str]) -> Handle:
    """Inject the fault into all `nodes` at once. Removing it resumes or starts them."""
    if kind == KILL:
        return await cluster.faults.kill(*nodes)
    if kind == PAUSE:
        return await cluster.faults.pause(*nodes)
    assert isinstance(cluster, LocalCluster), "faults that destroy data are refused for a running cluster"
    if kind == POWER:
        await cut_power(cluster.launcher, nodes)
    else:
        await _wipe(cluster, nodes)
    return Handle(partial(cluster.launcher.start, nodes))


async def _wipe(cluster: LocalCluster, nodes: Sequence[str]) -> None:
    """Kill the nodes and delete their data. Their text logs stay, because those list the requests that faults hit.

    The directories are moved away first, so that the end of the run cannot find one half deleted.
    """
    layout = cluster.layout
    async with directory_lock(layout.lock_path):
        await cluster.kill(*nodes)
        trash = Path(tempfile.mkdtemp(prefix="wiped-", dir=layout.root))
        for node in nodes:
            wiped = layout.node_directory(node).rename(trash / node)
            layout.node_directory(node).mkdir()
            (wiped / layout.log_path(node).name).rename(layout.log_path(node))
    await asyncio.to_thread(shutil.rmtree, trash, ignore_errors=True)
