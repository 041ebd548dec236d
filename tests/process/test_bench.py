"""The benchmarks on real clusters of Tenfold and its peers, with the shortest windows that give a result."""

import asyncio
import json
import random

import pytest

from tenfold import compose
from tenfold.bench.harness.cluster import SHARDS, VALUE_BYTES, BenchCluster
from tenfold.bench.harness.load import ProcessUsage, measure, measure_window
from tenfold.bench.harness.peers import etcd, h2load, postgres, redis, zookeeper
from tenfold.bench.harness.peers.etcd import EtcdClient, EtcdCluster
from tenfold.bench.harness.peers.plain_client import PlainClient
from tenfold.bench.internal import lock, move
from tenfold.bench.studies.compare import command as compare
from tenfold.bench.studies.compare.comparisons import kv, requests, separate_clients, stream
from tenfold.bench.studies.replication import recovery
from tenfold.bench.studies.replication.cases import Case, Followers, Setup, Work
from tenfold.bench.studies.replication.counts import count_per_write
from tenfold.bench.studies.replication.follower_faults import FollowerFault, measure_follower_faults
from tenfold.bench.studies.replication.modes import LeaderFault, measure_modes
from tenfold.bench.studies.replication.recovery import measure_narrow_rebuilds, measure_recovery
from tenfold.bench.studies.replication.runner import measure_case
from tenfold.bench.studies.replication.testbed import WRITERS, open_testbed
from tenfold.client.cli.output import run_app

LIMIT_S = 60.0


@pytest.mark.extended
async def test_every_kind_of_request_works_and_feels_the_faults_of_its_setup():
    installed = {writer.work for writer in WRITERS.values() if not writer.describe_missing()}
    works = [work for work in Work if work is not Work.INSERT or work in installed]
    slowed = [Setup(rtt_ms=40), Setup(fsync_ms=40), Setup(followers=Followers.ALL_SLOW)]
    async with asyncio.timeout(3 * LIMIT_S), open_testbed(Setup(), works) as testbed:
        counts = await count_per_write(testbed.cluster, testbed.operation(Case(Work.PUT)), callers=1)
        assert counts.messages >= 2 and counts.fsyncs >= 2 and counts.message_bytes > 2 * VALUE_BYTES
        for setup in slowed:
            cases = [Case(work, setup) for work in (works if setup.rtt_ms else [Work.PUT])]
            for case in cases:
                phase = await measure_case(testbed, case, 0.01)
                assert len(phase.latencies) >= 5 and phase.latency_ms(0.5) >= 29 * case.work.round_trips, case
        dead = Case(Work.PUT, Setup(followers=Followers.ONE_DEAD))
        assert (await measure_case(testbed, dead, 0.01)).operations >= 5
        assert sum(status.pid is None for status in await testbed.cluster.local.status()) == 1


@pytest.mark.extended
@pytest.mark.timed
async def test_hardly_a_put_waits_for_a_follower_that_becomes_slow():
    async with open_testbed(Setup(), [Work.PUT]) as testbed:
        healthy, *faults = await measure_follower_faults(testbed, rounds=1, puts=200)
    assert [result.fault for result in (healthy, *faults)] == list(FollowerFault)
    assert all(result.puts == 200 and result.slow_puts <= healthy.slow_puts + 5 for result in faults), faults


@pytest.mark.extended
async def test_a_lost_replica_is_rebuilt_while_puts_continue():
    (result,) = await measure_recovery([10], rounds=1)
    assert result.rebuilding.operations and not result.failures and result.copy_ms.median > 0


@pytest.mark.extended
async def test_a_rebuild_takes_at_least_the_time_in_which_its_link_carries_the_data(monkeypatch):
    monkeypatch.setattr(recovery, "LIMITS_MIB_PER_S", (1,))
    (result,) = await measure_narrow_rebuilds(6, rounds=1)
    assert result.rebuild_ms.median > 0.9 * result.minimum_ms == 5400


@pytest.mark.extended
async def test_only_the_weak_modes_lose_writes_and_read_stale_values_in_a_failover():
    results = {result.mode: result for result in await measure_modes(rounds=1, seconds=0.05)}
    assert not any(result.is_violation for result in results.values()), results
    assert results["Redis SET, volatile"].tallies[LeaderFault.KILL].anomalies >= 100
    assert results["get, stale"].tallies[LeaderFault.PARTITION].anomalies > 0


@pytest.mark.extended
@pytest.mark.timed
async def test_a_node_joins_under_a_paced_load_and_gets_its_share():
    async with asyncio.timeout(LIMIT_S):
        outcome = await move.measure_join(move.Plan(keys=500, callers=2, rate_per_s=100, seconds=0.5))
    assert [phase["phase"] for phase in outcome.phases] == ["quiet", "joining", "moving", "after"]
    assert all(phase["operations"] > 0 and not phase["failures"] for phase in outcome.phases)
    assert 0 < outcome.moved <= outcome.replicas / 3 and outcome.targets[1].met
    assert outcome.targets[0].figure is not None


async def test_the_plain_client_stores_its_puts_and_locks_are_released_or_expire():
    """The comparison is honest only if the plain client's puts are real ones, in every shard, under sessions."""
    rng = random.Random(5)
    pairs = {rng.randbytes(16): rng.randbytes(20) for _ in range(20 * SHARDS)}
    async with asyncio.timeout(LIMIT_S), BenchCluster(nodes=3, replicas=3) as cluster:
        plain = PlainClient(cluster.client)
        await asyncio.gather(*(plain.put(key, value) for key, value in pairs.items()))
        entries = await cluster.client.kv.get_many(list(pairs))
        assert [entry.value for entry in entries if entry is not None] == list(pairs.values())
        locks = cluster.client.lock
        expiries = await lock.measure_expiries(locks, 6, (1500, 2000))
        assert len(expiries) == 6 and not any(expiry.is_early for expiry in expiries)
        phase = await measure(lock.acquire_release_operation(locks), 3, cluster.usage(), seconds=0.3, warmup_s=0.05)
        assert phase.operations > 0 and not phase.failures
        assert await locks.list() == [], "all locks are released"


@pytest.mark.extended
@pytest.mark.timed
async def test_streams_are_measured_by_every_client_and_their_batches_repeated_in_files(monkeypatch):
    monkeypatch.setattr(stream, "LATENCY_SAMPLES", 5)
    monkeypatch.setattr(stream, "RECORDS_PER_CALL", 10)
    async with asyncio.timeout(LIMIT_S):
        (figures,), (delays,) = await stream.measure_streams(1, 0.5, with_nats=False)
    assert min(figures[name] for name in ("kafka_client", "tenfold", "files")) > 0 and figures["batch_records"] >= 1
    assert 0 <= delays["late_p99_ms"] < delays["sent_to_received_p99_ms"]


@pytest.mark.skipif(
    bool(redis.describe_missing() or postgres.describe_missing()), reason="Redis or Postgres is missing"
)
@pytest.mark.extended
async def test_single_requests_are_measured_on_one_node_and_on_the_real_servers():
    async with asyncio.timeout(LIMIT_S):
        results = await requests.compare_single_requests(rounds=1, seconds=0.1)
    assert [len(result.rounds) for result in results] == [1] * len(requests.Request)
    assert all(min(result.rounds[0]["tenfold_p50_ms"], result.rounds[0]["real_p50_ms"]) > 0 for result in results)


@pytest.mark.skipif(bool(redis.describe_missing()), reason="Redis is missing")
@pytest.mark.extended
@pytest.mark.timed
def test_a_node_whose_syncs_are_slow_fails_the_guards_of_its_writes(tmp_path, monkeypatch):
    class SlowCluster(BenchCluster):
        async def __aenter__(self):
            await super().__aenter__()
            await self._stack.enter_async_context(self.local.faults.slow_disk("n1", by=0.1, duration="1h"))
            return self

    monkeypatch.setattr(requests, "BenchCluster", SlowCluster)
    monkeypatch.setattr(postgres, "describe_missing", lambda: "not needed")
    monkeypatch.setattr(compare, "QUICK_WINDOW_S", 0.1)
    monkeypatch.setattr(compare, "check_host", lambda: 0.0)  # A busy host would leave the guards open.
    arguments = ["bench", "compare", "--only", "requests", "--quick", "--out", str(tmp_path)]
    assert run_app(compose(arguments), arguments) == 1
    set_entry, script_entry, *_ = json.loads((tmp_path / "compare.json").read_text())["findings"]
    assert set_entry["verdict"] == script_entry["verdict"] == "regression"
    assert len(set_entry["rounds"]) == compare.DECIDING_ROUNDS_MIN


@pytest.mark.skipif(bool(etcd.describe_missing()), reason=etcd.describe_missing() or "nothing is missing")
@pytest.mark.extended
@pytest.mark.timed
async def test_etcd_takes_our_transactions(tmp_path):
    async with asyncio.timeout(LIMIT_S), EtcdCluster(tmp_path) as cluster, EtcdClient(cluster.addresses) as client:

        async def operation():
            await client.put_all([(b"key", b"value"), (b"other", b"")])
            return 2

        phase = await measure_window(operation, 2, ProcessUsage(cluster.pids), 0.2)
    assert phase.operations > 0 and phase.nodes_cpu_us > 0
    async with asyncio.timeout(3 * LIMIT_S):
        comparisons = await kv.compare_with_etcd(1, 0.2) + await separate_clients.compare_with_etcd(1, 0.2)
    assert all(result.ratios or result.skip_reason == h2load.describe_missing() != "" for result in comparisons)


@pytest.mark.skipif(bool(zookeeper.describe_missing()), reason=zookeeper.describe_missing() or "nothing is missing")
@pytest.mark.extended
@pytest.mark.timed
async def test_zookeeper_creates_and_deletes(tmp_path):
    async with asyncio.timeout(LIMIT_S):
        async with (
            zookeeper.ZooKeeperCluster(tmp_path) as cluster,
            zookeeper.ZooKeeperClient(cluster.addresses) as client,
        ):
            await cluster.wait_ready(client.is_ready)
            phase = await client.measure(4, ProcessUsage(cluster.pids), seconds=1.0, warmup_s=0.0)
    assert phase.operations > 0 and phase.nodes_cpu_us > 0 and not phase.failures
