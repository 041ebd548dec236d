"""The load generator and the peer drivers, tested with fake operations and servers."""

import asyncio
import os
import socket
import sys
import time
from functools import partial
from types import SimpleNamespace

import psutil
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.bench.harness import load
from tenfold.bench.harness.load import Phase, ProcessUsage, measure_round
from tenfold.bench.harness.peers import tcp
from tenfold.bench.harness.peers.rabbitmq import QuorumQueue
from tenfold.bench.harness.peers.servers import ServerGroup, capture_stdout
from tenfold.bench.harness.peers.zookeeper import ZooKeeperClient
from tenfold.bench.studies.compare.comparisons.queue import Rendezvous, rabbitmq_cycle, tenfold_cycle
from tenfold.chaos.base.statistics import percentile
from tenfold.cluster.errors import Code, TenfoldError

LIMIT_S = 20.0


async def measure(operation, callers=1, seconds=0.02, warmup_s=0.0):
    async with asyncio.timeout(LIMIT_S):
        return await load.measure(operation, callers, ProcessUsage([os.getpid()]), seconds=seconds, warmup_s=warmup_s)


@given(st.lists(st.floats(0, 1e6)), st.sampled_from([0.01, 0.5, 0.99, 1.0]))
def test_percentile_is_the_smallest_value_that_covers_its_share(values, share):
    result = percentile(sorted(values), share)
    assert result in (values or [0.0])
    assert sum(value <= result for value in values) >= share * len(values) - 1e-9
    assert not values or sum(value < result for value in values) < share * len(values) + 1e-9


async def test_every_caller_has_one_request_in_flight_and_the_warm_up_does_not_count():
    in_flight = 0
    peak = 0
    started = 0

    async def operation():
        nonlocal in_flight, peak, started
        in_flight += 1
        peak = max(peak, in_flight)
        started += 1
        await asyncio.sleep(0)
        in_flight -= 1
        return 7

    phase = await measure(operation, 5, warmup_s=0.05)
    assert peak == 5 and in_flight == 0 and not phase.failures
    assert 0 < phase.operations == 7 * len(phase.latencies)
    assert started - len(phase.latencies) > 5, "more requests are left out than those in flight at the end"
    assert phase.per_second == pytest.approx(phase.operations / phase.seconds)


async def test_a_window_in_which_no_request_ends_is_extended(monkeypatch):
    async def measure_slow_requests(*_, seconds, warmup_s):
        return load.Phase(seconds=seconds, operations=int(seconds / 0.05))

    monkeypatch.setattr(load, "measure", measure_slow_requests)
    phase = await load.measure_window(None, 1, ProcessUsage([os.getpid()]), 0.01)
    assert (phase.operations, phase.seconds) == (1, 0.08)


async def test_failures_are_counted_by_code_and_do_not_spin():
    async def operation():
        raise TenfoldError(Code.OVERLOADED)

    phase = await measure(operation, 2, seconds=0.05)
    assert phase.operations == 0 and phase.latency_ms(0.99) == 0.0
    assert phase.failures.keys() == {"OVERLOADED"} and phase.failures.total() < 100


async def test_an_unexpected_exception_ends_the_measurement():
    async def operation():
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await measure(operation, 2)


async def test_the_callers_stop_even_if_a_measured_process_has_died(monkeypatch):
    def raise_no_such_process():
        raise psutil.NoSuchProcess(os.getpid())

    usage = ProcessUsage([os.getpid()])
    generator = load.LoadGenerator(partial(asyncio.sleep, 0.001, 1), 2, usage)
    await generator.start_phase("measured")
    monkeypatch.setattr(usage, "cpu_seconds", raise_no_such_process)
    with pytest.raises(psutil.NoSuchProcess):
        await generator.stop()
    assert all(task.done() for task in generator._tasks)


async def test_cpu_is_charged_to_operations():
    async def operation():
        sum(range(20_000))
        await asyncio.sleep(0)
        return 1

    phase = await measure(operation, seconds=0.2)
    assert phase.client_cpu_us > 10 and phase.nodes_cpu_us > 10
    assert ProcessUsage([os.getpid()]).rss_bytes()[0] > 1024 * 1024


async def test_a_paced_load_counts_from_when_a_request_was_due_and_separates_its_phases():
    blocked = asyncio.Event()
    requests = 0

    async def operation():
        nonlocal requests
        requests += 1
        if requests == 20:
            raise TenfoldError(Code.UNAVAILABLE)
        if requests > 60:
            await blocked.wait()
        return 1

    paced = load.LoadGenerator(operation, 4, ProcessUsage([os.getpid()]), rate_per_s=2000)
    async with asyncio.timeout(LIMIT_S):
        fast = await paced.start_phase("fast")
        while requests < 64:
            await asyncio.sleep(0.001)
        slow = await paced.start_phase("slow", 0.002)
        blocked.set()
        while not slow.latencies:
            await asyncio.sleep(0.001)
        await paced.stop()
    assert [phase.name for phase in paced.phases] == ["fast", "slow"]
    assert fast.failures.total() == 1 and not slow.failures and fast.operations >= 50
    assert slow.latency_ms(1.0) >= 1, "the pause counts"


# -- foreign servers ---------------------------------------------------------------------------------------------------


class FakeKazooClient:
    """A kazoo client that keeps its znodes in a set and fails after a number of creations."""

    def __init__(self, creations=10**9):
        self.paths = set()
        self.deleted = 0
        self.peak = 0
        self._creations_left = creations

    def create_async(self, path, value):
        assert path not in self.paths, "a path has one caller"
        self.paths.add(path)
        self.peak = max(self.peak, len(self.paths))
        self._creations_left -= 1
        return self._result(lambda: None, ConnectionError("gone") if self._creations_left < 0 else None)

    def delete_async(self, path):
        def done():
            self.paths.remove(path)
            self.deleted += 1

        return self._result(done)

    def _result(self, done, exception=None):
        result = SimpleNamespace(exception=exception)
        result.rawlink = lambda callback: asyncio.get_running_loop().call_soon(lambda: (done(), callback(result)))
        return result


async def test_an_open_loop_sends_every_request_and_counts_a_stall_for_all_that_were_due():
    """The server answers nothing until all requests have arrived, which would stop a closed loop for good."""
    arrivals = []
    all_arrived = asyncio.Event()

    async def operation():
        arrivals.append(None)
        if len(arrivals) == 50:
            all_arrived.set()
            raise TenfoldError(Code.OVERLOADED, "full")
        await all_arrived.wait()
        return 1

    async with asyncio.timeout(30):
        phase = await load.measure_open_loop(operation, 1000, ProcessUsage([]), seconds=0.05)
    assert phase.operations == 49 and phase.failures == {"OVERLOADED": 1}
    assert phase.latency_ms(0.5) > 10


async def test_an_open_loop_counts_from_when_a_request_was_due_even_if_it_was_sent_late():
    async def operation():
        busy_until = time.perf_counter() + 0.002
        while time.perf_counter() < busy_until:
            pass
        return 1

    phase = await load.measure_open_loop(operation, 10_000, ProcessUsage([]), seconds=0.002)
    assert phase.operations == 20 and phase.latency_ms(0.99) > 30


def zookeeper_client(clients):
    client = ZooKeeperClient([])
    client._clients = clients
    return client


async def test_a_window_of_zookeeper_lasts_until_an_operation_has_ended():
    stalled = FakeKazooClient()
    create = stalled.create_async

    def create_late(path, value):
        rawlink = partial(asyncio.get_running_loop().call_later, 0.02, create(path, value).rawlink)
        return SimpleNamespace(rawlink=rawlink)

    stalled.create_async = create_late
    async with asyncio.timeout(LIMIT_S):
        phase = await zookeeper_client([stalled]).measure(1, ProcessUsage([]), seconds=0, warmup_s=0)
    assert phase.operations > 0


async def test_chains_of_creates_and_deletes_are_measured_like_any_load(monkeypatch):
    async def sleep(seconds):
        """Count a millisecond as one turn of the event loop, in which each chain completes one request."""
        for _ in range(1 + round(1000 * seconds)):
            await asyncio.sleep(0)

    monkeypatch.setattr(
        "tenfold.bench.harness.peers.zookeeper.asyncio", SimpleNamespace(sleep=sleep, timeout=asyncio.timeout)
    )
    usage = ProcessUsage([os.getpid()])
    clients = [FakeKazooClient(), FakeKazooClient()]
    async with asyncio.timeout(LIMIT_S):
        phase = await zookeeper_client(clients).measure(5, usage, seconds=0.02, warmup_s=0.1)
        with pytest.raises(RuntimeError, match="gone"):
            await zookeeper_client([FakeKazooClient(7)]).measure(3, usage, seconds=0.02, warmup_s=0.02)
    assert [client.peak for client in clients] == [3, 2], "the chains are spread"
    assert not any(client.paths for client in clients), "none is left half way"
    assert 0 < phase.operations == len(phase.latencies) < sum(client.deleted for client in clients) / 1.5


class FakeServers(ServerGroup):
    def __init__(self, command, is_ready):
        super().__init__("fake")
        self.command = command
        self.is_ready = is_ready
        self.started_pids = []

    async def _start_servers(self):
        await self.start(*self.command.split())
        self.started_pids = self.pids
        await self.wait_ready(self.is_ready)


@pytest.fixture
def exited_pids():
    """Collect process ids and check that all have exited when the test ends."""
    pids = []
    yield pids
    assert pids
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


@pytest.mark.parametrize(
    ("command", "ready", "message"),
    [
        ("sleep 60", True, ""),
        ("false", False, "fake: a node exited at startup with code 1"),
        ("sleep 60", None, "did not respond"),
    ],
)
async def test_servers_are_gone_when_the_block_ends_or_never_begins(command, ready, message, exited_pids):
    async def is_ready():
        if ready is None:
            raise RuntimeError("did not respond")
        return ready

    servers = FakeServers(command, is_ready)
    try:
        async with asyncio.timeout(LIMIT_S), servers:
            os.kill(servers.pids[0], 0)
            assert not message
    except RuntimeError as error:
        assert message and message in str(error)
    exited_pids += servers.started_pids


async def test_a_tcp_download_fails_if_the_sender_stops_half_way():
    sender = tcp.TcpSender(10)
    connection, remote = socket.socketpair()
    sender._connection = connection
    with remote:
        remote.sendall(b"12345")
        remote.shutdown(socket.SHUT_WR)
        with pytest.raises(ConnectionError, match="after 5 of 10 bytes"):
            sender.download()
    await sender.stop()
    assert connection.fileno() == -1, "the connection is closed"


async def test_a_tcp_sender_that_never_connects_is_an_error(monkeypatch):
    async def start_nothing(*command):
        pass

    sender = tcp.TcpSender(10)
    monkeypatch.setattr(sender, "start", start_nothing)
    monkeypatch.setattr(tcp, "READY_TIMEOUT_S", 0.01)
    with pytest.raises(RuntimeError, match="did not connect"):
        async with sender:
            pass


class FakeChannel:
    """A pika channel that delivers each message at once and confirms only when the test says so."""

    def __init__(self, queue):
        self.queue = queue
        self.published = []
        self.deleted = []

    def basic_publish(self, exchange, name, body, properties):
        self.published.append(body)
        self.queue._on_delivery(self, SimpleNamespace(delivery_tag=len(self.published)), None, body)

    def basic_ack(self, number):
        self.deleted.append(number)

    def confirm(self, number, *, multiple):
        ack = SimpleNamespace(NAME="Basic.Ack", delivery_tag=number, multiple=multiple)
        self.queue._on_confirm(SimpleNamespace(method=ack))


async def test_a_publish_waits_for_its_own_confirm_or_a_later_cumulative_one():
    queue = QuorumQueue("127.0.0.1:1", "q")
    channel = FakeChannel(queue)
    queue._channel = channel
    queue._properties = None
    cycles = [asyncio.create_task(rabbitmq_cycle(queue)()) for _ in range(5)]
    await asyncio.sleep(0)
    for number, multiple, ended in (
        (2, False, {2}),
        (3, True, {1, 2, 3}),
        (5, False, {1, 2, 3, 5}),
        (4, True, {1, 2, 3, 4, 5}),
    ):
        channel.confirm(number, multiple=multiple)
        async with asyncio.timeout(LIMIT_S):
            while sum(cycle.done() for cycle in cycles) < len(ended):
                await asyncio.sleep(0)
        assert {tag for tag, cycle in enumerate(cycles, 1) if cycle.done()} == ended
    assert sorted(channel.deleted) == [1, 2, 3, 4, 5], "each message once"


async def test_the_error_of_a_failed_queue_consumer_is_raised():
    consumer = asyncio.get_running_loop().create_future()
    queue = SimpleNamespace(consume=lambda *args, **options: consumer)
    with pytest.raises(RuntimeError, match="the consumer broke"):
        async with tenfold_cycle(queue, "q"):
            consumer.set_exception(RuntimeError("the consumer broke"))


async def test_a_rendezvous_skips_a_cancelled_waiter():
    rendezvous = Rendezvous()
    cancelled, waiting = (asyncio.create_task(rendezvous.take()) for _ in range(2))
    await asyncio.sleep(0)
    cancelled.cancel()
    async with asyncio.timeout(LIMIT_S):
        await rendezvous.offer(None)
        await waiting


async def test_the_cpu_time_of_a_client_program_counts_as_the_clients():
    spin = "import time\nwhile time.process_time() < 0.05: pass"
    own_before_s = time.process_time()
    with load.time_client_program(ProcessUsage([])) as phase:
        await capture_stdout(sys.executable, "-S", "-c", spin)
    own_s = time.process_time() - own_before_s
    assert phase.client_cpu_s > 0.05 > phase.nodes_cpu_s and phase.client_cpu_s - own_s > 0.04
    assert phase.host_share > 0


async def test_a_round_runs_its_measurements_in_order():
    order = []

    async def measure(name, operations):
        order.append(name)
        return Phase(name, 2.0, operations, nodes_cpu_s=0.006, latencies=[0.004])

    figures = await measure_round(
        "round 1", {"ours": partial(measure, "ours", 300), "theirs": partial(measure, "theirs", 100)}
    )
    assert order == ["ours", "theirs"] and (figures["ours"], figures["theirs"]) == (150, 50)
    assert figures["ours_nodes_cpu_us"] == pytest.approx(20) and figures["theirs_p50_ms"] == pytest.approx(4)
