"""`tenfold bench overload`: useful answers a second at ten times the load that saturates a cluster.

The *peak* is the highest rate of useful answers among a few small numbers of clients. A client sends at least one
request in each timeout, so 10 x peak x timeout clients offer ten times that rate, however slow the cluster becomes.
Their requests are encoded beforehand and their answers are not decoded, so that they leave the cores to the nodes.
The nodes' CPU time for each useful answer shows what the overload wastes, even if the clients compete for the cores.
"""

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import cycle
from typing import Annotated

import typer

from tenfold.bench.harness.additions import from_extensions
from tenfold.bench.harness.cluster import SHARDS, BenchCluster
from tenfold.bench.harness.host import check_host
from tenfold.bench.harness.load import IDLE_CORES, IDLE_TIMEOUT_S, Figures, wait_until_idle
from tenfold.bench.harness.overload import Load, LoadClient, offer
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, OutOption, Report
from tenfold.bench.harness.targets import Target
from tenfold.bench.harness.text import Column, render_rows
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.explain.explainer import take_sample
from tenfold.cluster.explain.shard import explain_shard
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.open_files import raise_open_file_limit
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.ring.ring import shard_of
from tenfold.cluster.wire.channel import dial
from tenfold.proto.gen import kv_pb2, node_pb2

app = typer.Typer()

OVERLOAD_FACTOR = 10
PEAK_CLIENTS = (4, 16, 64)
USEFUL_SHARE_MIN = 0.8
IDLE_AFTER_S_MAX = 2.0
IDLE_SAMPLE_S = 0.25
PUTS_PER_REQUEST = 4000
"""Nearly the largest batch. With much smaller ones, this process could not send ten times the peak."""
REQUESTS_PER_SHARD = 8

COLUMNS = (
    Column("load", "load"),
    Column("peak/s", "peak", ".0f"),
    Column("node CPU ms", "peak_cpu_ms", ".1f"),
    Column("clients", "clients", "d"),
    Column("offered/s", "offered", ".0f"),
    Column("useful/s", "useful", ".0f"),
    Column("node CPU ms", "cpu_ms", ".1f"),
    Column("idle after s", "idle_after_s", ".2f"),
    Column("elections", "elections", "d"),
)


class PutClient:
    """Sends batches of puts to one shard's leader, on a connection of its own. Unlike `Client`, it never backs off."""

    def __init__(self, addresses: Mapping[str, str], leader: str, calls: Iterator[node_pb2.CallRequest]) -> None:
        self._addresses = addresses
        self._channel = dial(addresses[leader])
        self._calls = calls

    async def request(self) -> bool:
        call = next(self._calls)
        try:
            (reply,) = (await self._channel.call("Node", "Call", call, timeout_s=call.deadline_ms / 1000)).replies
        except ChannelBroken:
            return False
        except TenfoldError as error:
            if not error.retriable:
                raise
            return False
        if reply.code == Code.NOT_LEADER and reply.leader:
            former, self._channel = self._channel, dial(self._addresses[reply.leader])
            await former.close()
        return not reply.code

    async def close(self) -> None:
        await self._channel.close()


async def prepare_puts(cluster: BenchCluster, timeout_s: float) -> Callable[[], LoadClient]:
    """Encode the requests, and return the function that creates a client of the next shard."""
    calls: dict[int, list[node_pb2.CallRequest]] = defaultdict(list)
    for number in range(SHARDS * REQUESTS_PER_SHARD):
        tag = b"{%d}" % number  # All keys with this tag are in one shard.
        shard = shard_of(tag, SHARDS)
        puts = [kv_pb2.KvOp(key=tag + b"%d" % key, value=b"value") for key in range(PUTS_PER_REQUEST)]
        body = kv_pb2.KvCommand(ops=puts).SerializeToString()
        request = node_pb2.SubRequest(capability="kv", shard=shard, mode=node_pb2.COMMAND, body=body)
        calls[shard].append(node_pb2.CallRequest(deadline_ms=int(timeout_s * 1000), requests=[request]))
    leaders = await cluster.local.wait_for_preferred_leaders()
    addresses = cluster.local.addresses
    targets = cycle([(leaders[shard], cycle(calls[shard])) for shard in calls])
    return lambda: PutClient(addresses, *next(targets))


async def measure_load(load: Load, nodes: int, timeout_s: float, seconds: float) -> tuple[Figures, list[str]]:
    """Find the peak of a load on a new cluster, overload the cluster, and time its return to idleness.

    Returns the figures, and the causes of the elections during the overload.
    """
    async with BenchCluster(nodes=nodes, replicas=min(nodes, 3)) as cluster:
        await cluster.local.wait_for_preferred_leaders()
        create_client = await load(cluster, timeout_s)
        await wait_until_idle(cluster.pids)
        measure = partial(offer, create_client, cluster.usage(), timeout_s)
        best = max([await measure(clients, seconds / 3) for clients in PEAK_CLIENTS], key=lambda rates: rates.useful)
        peak = best.useful
        if not peak:
            raise RuntimeError(f"no request was answered within {timeout_s:g} s; raise --timeout")
        clients = math.ceil(OVERLOAD_FACTOR * peak * timeout_s)
        note(f"bench: the peak is {peak:.0f} requests a second, so {clients} clients overload the cluster")
        terms = await _read_terms(cluster)
        rates = await measure(clients, seconds)
        idle_after_s = await _time_until_idle(cluster)
        elections = sum((await _read_terms(cluster)).values()) - sum(terms.values())
        causes = await explain_elections_after(cluster.local, terms) if elections else []
    figures = {"peak": peak, "clients": clients, "offered": rates.offered, "useful": rates.useful}
    figures |= {"peak_cpu_ms": best.cpu_ms_per_answer, "cpu_ms": rates.cpu_ms_per_answer}
    return figures | {"idle_after_s": idle_after_s, "elections": elections}, causes


async def _read_terms(cluster: BenchCluster) -> dict[int, int]:
    terms: dict[int, int] = {}
    for status in await cluster.local.status(IDLE_TIMEOUT_S):
        for replica in status.reply.replicas if status.reply else ():
            terms[replica.shard] = max(replica.term, terms.get(replica.shard, 0))
    return terms


async def explain_elections_after(cluster: ClusterHandle, terms: Mapping[int, int]) -> list[str]:
    """Return what the nodes have recorded about each election after the given term of its shard."""
    sample = await take_sample(cluster)
    return [
        f"Shard {shard}, term {election.term}: {election.summary}"
        for shard, term in sorted(terms.items())
        for election in reversed((await explain_shard(sample, cluster.dial, shard)).elections)
        if election.term > term
    ]


async def _time_until_idle(cluster: BenchCluster) -> float:
    """Return the seconds until the start of the first sample in which the nodes are idle, or `IDLE_TIMEOUT_S`."""
    usage = cluster.usage()
    started_at = time.monotonic()
    while (waited_s := time.monotonic() - started_at) < IDLE_TIMEOUT_S:
        cpu_s = usage.cpu_seconds()
        await asyncio.sleep(IDLE_SAMPLE_S)
        if usage.cpu_seconds() - cpu_s < IDLE_CORES * IDLE_SAMPLE_S * len(cluster.pids):
            break
    return waited_s


def build_targets(name: str, figures: Figures) -> list[Target]:
    share = figures["useful"] / figures["peak"]
    idle_after_s = figures["idle_after_s"]
    title = name.capitalize()
    return [
        Target(f"{title}: useful answers under overload ÷ the peak", "times", USEFUL_SHARE_MIN, True, share, [figures]),
        Target(f"{title}: idle after the clients have left", "s", IDLE_AFTER_S_MAX, False, idle_after_s),
    ]


@command(app, interrupted=INTERRUPTED, hidden=True)
async def overload(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    only: Annotated[
        str, typer.Option("--only", help="Run only this load: puts, or scans of DynamoDB. By default, run all.")
    ] = "",
    nodes: Annotated[int, typer.Option("--nodes", min=1, max=9, help="Start this many nodes.")] = 3,
    timeout: Annotated[
        float, typer.Option("--timeout", min=0.1, max=10, help="Let a client retry after this many seconds.")
    ] = 1.0,
    seconds: Annotated[
        float, typer.Option("--seconds", min=0.1, max=600, help="Measure the overload for this many seconds.")
    ] = 10.0,
) -> None:
    """Measure the useful answers a second at ten times the load that saturates a cluster.

    This takes about a minute.
    """
    loads: dict[str, Load] = {"puts": prepare_puts} | from_extensions("overload", "LOADS")
    if only and only not in loads:
        raise invalid("--only", f"{only!r} is unknown; choose from {', '.join(loads)}")
    other_programs = check_host()
    raise_open_file_limit()
    names = [only] if only else list(loads)
    results: dict[str, Figures] = {}
    causes: dict[str, list[str]] = {}
    for name in names:
        results[name], causes[name] = await measure_load(loads[name], nodes, timeout, seconds)
    table = render_rows(COLUMNS, [{"load": name, **figures} for name, figures in results.items()])
    targets = [target for name, figures in results.items() for target in build_targets(name, figures)]
    document = {"nodes": nodes, "timeout_s": timeout, "seconds": seconds, "election_causes": causes}
    explanations = [f"{name}: {cause}" for name in names for cause in causes[name]]
    Report("overload", document, [table, "\n".join(explanations)], targets=targets).publish(output, out, other_programs)
