"""The disk space, the memory and the CPU time that a node uses."""

import os
from contextlib import suppress
from pathlib import Path

import psutil

from tenfold.bench.harness.load import ProcessUsage
from tenfold.cluster.local.local_cluster import LocalCluster

MIB = 1024 * 1024
BLOCK_BYTES = 512
"""The unit of `st_blocks`."""


def disk_mib_by_folder(cluster: LocalCluster, node: str) -> dict[str, float]:
    """Return the allocated space of each file and folder in a node's directory, as `du` counts it."""
    return {path.name: _allocated_bytes(path) / MIB for path in sorted(cluster.layout.node_directory(node).iterdir())}


def _allocated_bytes(path: Path) -> int:
    """Return the disk space that a file, or a directory with all files below it, occupies."""
    files = [path, *(Path(folder, name) for folder, _, names in os.walk(path) for name in names)]
    total = 0
    for file in files:
        with suppress(FileNotFoundError):  # The node deletes files meanwhile.
            total += file.lstat().st_blocks * BLOCK_BYTES
    return total


def node_process(cluster: LocalCluster, node: str) -> psutil.Process | None:
    """Return the process whose pid is in the node's run file, or None if the file or the process is missing.

    A killed process is returned until it is reaped. This sends no request, so it also works for a paused node.
    """
    run_file = cluster.layout.read_run(node)
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(run_file.pid) if run_file else None
    return None


def memory_mib(cluster: LocalCluster, node: str) -> float | None:
    """Return a node's resident set size, or None if it is down."""
    process = node_process(cluster, node)
    if process is None:
        return None
    try:
        rss_bytes = process.memory_info().rss
    except psutil.NoSuchProcess:
        return None
    return rss_bytes / MIB if rss_bytes else None  # A killed process has no memory while it waits to be reaped.


def cpu_seconds_by_pid(cluster: LocalCluster) -> dict[int, float]:
    """Return the CPU time of each node's process, without those that are gone."""
    seconds = {}
    for run_file in filter(None, map(cluster.layout.read_run, cluster.nodes)):
        with suppress(psutil.NoSuchProcess):
            seconds[run_file.pid] = ProcessUsage([run_file.pid]).cpu_seconds()
    return seconds
