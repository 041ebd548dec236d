"""The demo that `make demo` runs: start a cluster, kill two leaders under load, and check that nothing was lost.

It exits with 0 only if both kills happened and the verdict is ok. It prints plain lines, so it needs no terminal.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import typer

from tenfold.chaos.checkers.availability import find_outages
from tenfold.chaos.checkers.linearizability import Verdict
from tenfold.chaos.checkers.result import CheckResult
from tenfold.chaos.experiment import (
    HISTORY,
    RATE_PER_S,
    REPORT,
    Options,
    check_run,
    describe_cluster,
    draw_seed,
    keep_logs,
    open_client_slots,
    run_under_load,
)
from tenfold.chaos.faults.injector import FaultInjector
from tenfold.chaos.faults.schedule import busiest_leader
from tenfold.chaos.faults.steps import RecoveryError
from tenfold.chaos.history import Recorder, make_header, read_history
from tenfold.chaos.report import summary
from tenfold.chaos.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.run_directory import create_run_directory
from tenfold.chaos.workloads.generic.clients import BaseWorkload
from tenfold.chaos.workloads.generic.interface import WorkloadContext
from tenfold.chaos.workloads.generic.register import RegisterOptions
from tenfold.chaos.workloads.registry import DEFAULT_WORKLOAD, load_modules
from tenfold.client.cli.output import Exit, note, render_table, run_command
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.ring.shard_map import data_shards

KILLS = 2
BEFORE_KILLS_S = 5
AFTER_KILL_S = 3
DOWN_S = 1.0
AFFECTED_OUTAGE_MS_MIN = 200.0
"""A shard whose outage is shorter than this counts as unaffected."""
EVENTS_PER_KILL = 5
"""The nemesis records two events each for the kill and the restart, and one for the recovery."""

METADATA_SHARD = 0


def main() -> int:
    """Run the demo and return its exit code."""
    try:
        return run_command(demo(create_run_directory(None, "demo")))
    except typer.Exit as error:  # its message is already printed
        return error.exit_code


async def demo(directory: Path) -> int:
    """Run the demo, write its results to `directory`, and return the exit code."""
    loop = asyncio.get_running_loop()
    options = Options(seed=draw_seed())
    print_line("Tenfold demo: start a cluster, kill two nodes under load, and check that no data was lost.")
    print_heading(f"Starting {options.nodes} nodes, {options.shards} shards, {options.replicas} replicas per shard")
    start = loop.time()
    healed = True
    timeline = ClusterTimeline()
    try:
        async with LocalCluster(options.nodes, options.replicas, options.shards, directory / "cluster") as cluster:
            print_line(f"  Every shard elected a leader within {loop.time() - start:.1f} s.")
            await _print_shards(cluster)
            try:
                await _run_with_kills(cluster, options, directory / HISTORY, timeline)
            except RecoveryError as error:
                note(f"error: the cluster never healed: {error}")
                healed = False
            print_heading("Stopping the nodes")
        print_line("  All nodes have shut down.")
    finally:
        keep_logs(directory / "cluster", directory / "logs")
    return _report_verdict(check_run(directory, lambda line: None, timeline), directory, healed)


async def _run_with_kills(cluster: LocalCluster, options: Options, path: Path, timeline: ClusterTimeline) -> None:
    """Run the workload, kill the nodes, and read the data back. Raises RecoveryError."""
    header = make_header(options.seed, msgspec.to_builtins(options), await describe_cluster(cluster))
    async with AsyncExitStack() as stack:
        recorder = stack.enter_context(Recorder(path, header))
        await stack.enter_async_context(timeline.watching(lambda: cluster.addresses, recorder.now_ns()))
        slots = await open_client_slots(stack, cluster)
        workload = load_modules("workload")[DEFAULT_WORKLOAD].WORKLOAD.create(
            WorkloadContext(recorder, slots, options.shards, options.seed, RATE_PER_S)
        )
        injector = FaultInjector(cluster, recorder)
        await injector.start()

        async def kill_nodes() -> None:
            clients = RegisterOptions().clients_per_key * options.shards
            print_heading(f"Workload: {clients} clients write, read and compare-and-set on all shards")
            await _print_progress(workload, BEFORE_KILLS_S)
            for number in range(KILLS):
                await _kill_busiest_leader(cluster, injector, workload, recorder, path, number)
            print_heading("Reading the data back")

        await run_under_load(cluster, [workload], recorder, injector, kill_nodes(), lambda line: None)
        print_line("  All replicas have caught up, and every key has been read back.")


async def _print_shards(cluster: LocalCluster) -> None:
    """Print a table of the shards with their leaders and replicas, and explain it."""
    print_heading("Shards")
    shard_map = await cluster.shard_map()
    leaders = await cluster.leaders()
    rows = [
        [
            "meta" if shard.id == METADATA_SHARD else shard.id,
            leaders.get(shard.id, "-"),
            " ".join(replica.node for replica in shard.replicas),
        ]
        for shard in shard_map.shards
    ]
    for line in render_table(["shard", "leader", "replicas"], rows).splitlines():
        print_line(f"  {line}")
    print_line(
        f"  A key's hash selects one of the {data_shards(shard_map)} shards. Each shard is a separate Raft group."
    )
    print_line("  A write is acknowledged when a majority of its shard's replicas has it on disk.")


async def _print_progress(workload: BaseWorkload, seconds: int) -> None:
    """Print the progress of the workload once a second."""
    for _ in range(seconds):
        before = workload.operations
        await asyncio.sleep(1)
        progress = f"{workload.operations:7} operations  {workload.operations - before:5} in the last second"
        print_line(f"  {progress}  {workload.unknown} unknown outcomes")


async def _kill_busiest_leader(
    cluster: LocalCluster,
    injector: FaultInjector,
    workload: BaseWorkload,
    recorder: Recorder,
    path: Path,
    earlier_kills: int,
) -> None:
    """Kill the node that leads the most shards, restart it, and print what the clients noticed.

    `path` is the history file, and `earlier_kills` is the number of nodes killed before this one.
    """
    leaders = await cluster.leaders()
    node = busiest_leader(leaders)
    led_shards = sorted(shard for shard, leader in leaders.items() if leader == node)
    action = "Killing" if earlier_kills == 0 else "Killing a second node,"
    print_heading(f"{action} {node} (SIGKILL), the leader of {_format_shards(led_shards)}")
    await injector.inject(node)
    recovery = injector.recover(node, DOWN_S)
    await _print_progress(workload, AFTER_KILL_S)
    await recovery
    recorder.flush()
    history = read_history(path)
    outages = find_outages(history.operations, history.faults[-EVENTS_PER_KILL:], history.end_ns)
    outages = [outage for outage in outages if outage.node == node]
    long_outages = [outage for outage in outages if outage.milliseconds >= AFFECTED_OUTAGE_MS_MIN]
    if long_outages:
        longest_s = max(outage.milliseconds for outage in long_outages) / 1000
        shards = sorted(outage.shard for outage in long_outages)
        print_line(f"  Failover of {_format_shards(shards)}: unavailable for at most {longest_s:.1f} s.")
    print_line(f"  {len(outages) - len(long_outages)} of {len(outages)} shards were not affected.")
    print_line(f"  {node} was restarted and has caught up.")


def _report_verdict(check: CheckResult, directory: Path, healed: bool) -> int:
    """Print the verdict and return the exit code. Delete the cluster's data if all went well."""
    print_heading("Verdict")
    print_line("  The checker read the history of all operations. For each key, it looked for one order of the")
    print_line("  operations that explains every response (linearizability), and for lost writes.")
    print_line("")
    for line in summary.format_summary(check, directory / REPORT).splitlines():
        print_line(f"  {line}")
    print_line("")
    if not healed and check.result.verdict is not Verdict.VIOLATION:
        return Exit.NEVER_HEALED
    if check.result.verdict is not Verdict.OK or check.result.faults < KILLS:
        note(f"error: verdict {check.result.verdict}, {check.result.faults} of {KILLS} kills")
        return Exit.FAILED
    shutil.rmtree(directory / "cluster")
    print_line("  Next: `tenfold up`, `tenfold kv put hello world`, `tenfold chaos run kill`.")
    return Exit.OK


def _format_shards(shards: list[int]) -> str:
    """Return a phrase such as "shards meta, 3, 7"."""
    names = ["meta" if shard == METADATA_SHARD else str(shard) for shard in shards]
    if not names:
        return "no shard"
    noun = "shards" if len(names) > 1 else "shard"
    return f"{noun} {', '.join(names)}"


def print_heading(text: str) -> None:
    print_line("")
    print_line(text)
    print_line("-" * len(text))


def print_line(line: str) -> None:
    print(line, flush=True)


if __name__ == "__main__":
    sys.exit(main())
