"""Timers of queues survive a change of leader and a restart, and dates also pass while the cluster is down."""

import pytest

from tenfold.cluster.errors import Code
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.queue import schedule, timers
from tenfold.node.engines.queue.deduplication import DEDUPLICATION_WINDOW_MS
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.transport.cluster_clock import ClusterClock
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueOpResult, QueueQuery, QueueSettings, QueueStates
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp, TxnResults
from tests.node.cluster_world import first_replica
from tests.node.engines.database.store_world import StoreWorld

TIMER_MS = 4000
NOON_MS = 1_800_000_000_000
HOUR_MS = 3_600_000


def create(**settings):
    return QueueOp(kind=QueueOp.SET, queue="q", about=QueueSettings(**settings).SerializeToString())


def send(body=b"", **fields):
    return QueueOp(queue="q", body=body, **fields)


def receive(**fields):
    return QueueOp(kind=QueueOp.RECEIVE, queue="q", **{"delay_ms": HOUR_MS, **fields})


async def commit(world, *ops):
    txn = Txn(ops=[TxnOp(layer="queue", key=b"k", body=op.SerializeToString()) for op in ops])
    reply = await world.call(world.request("txn", b"k", TxnCommand(ops=[txn])))
    return QueueOpResult.FromString(TxnResults.FromString(reply.body).ops[0].results[-1])


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("ops", "restarts_all", "visible"),
    [
        ([send(delay_ms=TIMER_MS)], False, [0, 1]),
        ([send(), receive(delay_ms=TIMER_MS)], True, [0, 1]),
        ([create(kept_ms=TIMER_MS), send()], False, [1, 0]),
    ],
    ids=["delay", "visibility", "retention"],
)
async def test_a_new_leader_continues_a_timer(world, ops, restarts_all, visible):
    await commit(world, *ops)
    await world.advance_time(0.75 * TIMER_MS / 1000)
    leader = (await world.wait_for_leader()).config.node
    await (world.restart(*world.nodes) if restarts_all else world.crash(leader))
    await world.wait_for_leader()
    assert len((await commit(world, receive(delay_ms=0))).messages) == visible[0]
    await world.advance_time(0.35 * TIMER_MS / 1000)
    assert len((await commit(world, receive())).messages) == visible[1]


@pytest.mark.virtual_time
async def test_a_new_leader_continues_the_age_of_a_message(world):
    await commit(world, send())
    await world.advance_time(3)
    await world.crash((await world.wait_for_leader()).config.node)
    await world.wait_for_leader()
    (message,) = (await commit(world, receive(clock_ms=NOON_MS))).messages
    assert NOON_MS - message.history.sent_ms >= 2700


@pytest.mark.virtual_time
async def test_a_shard_commits_the_end_of_its_last_timer_and_rests_once_it_is_empty(world):
    await commit(world, send(delay_ms=1000))
    replica = first_replica(await world.wait_for_leader())
    sent_ms = replica.applier.time_ms
    await world.advance_time(1.5)
    assert replica.applier.time_ms >= sent_ms + 1000
    await commit(world, QueueOp(kind=QueueOp.PURGE, queue="q"))
    index = replica.state.applied_index
    await world.advance_time(1.5)
    assert replica.state.applied_index == index


class DatedWorld(StoreWorld):
    """A shard whose node has the wall clock `date_ms`. With `has_peers`, no other node confirms that."""

    def __init__(self):
        super().__init__("queue")
        self.date_ms, self.has_peers = NOON_MS, False
        self.clock = ClusterClock(self, lambda: self.has_peers)
        self.leader, self.follower = (DatabaseMachine("txn", Participant, self.clock) for _ in range(2))

    def monotonic(self):
        return 0.0

    def wall_ms(self):
        return self.date_ms

    def receive(self, **fields):
        while (result := QueueOpResult.FromString(self.run(receive(**fields)).results[0])).has_more:
            pass
        return [message.body for message in result.messages]

    def query(self, **fields):
        return QueueStates.FromString(self.ask(QueueQuery(queue="q", **fields)))

    def time_to_next_timer_ms(self):
        end_ms = self.follower.next_timer_ms(self.follower_view, self.now_ms)
        return end_ms and end_ms - self.now_ms


@pytest.fixture
def shard():
    return DatedWorld()


def test_each_kind_of_timer_is_reported_until_it_has_ended(shard, monkeypatch):
    assert shard.time_to_next_timer_ms() is None
    shard.run(create(kept_ms=HOUR_MS), send(delay_ms=50, dedup_id="id"), send(at_ms=NOON_MS + 10))
    ends_ms, started_ms = [], shard.now_ms
    while shard.now_ms < started_ms + 2 * HOUR_MS:
        shard.now_ms += shard.time_to_next_timer_ms()
        ends_ms.append(shard.now_ms - started_ms)
    assert {50, DEDUPLICATION_WINDOW_MS + 2, HOUR_MS + 2} <= set(ends_ms)
    assert len(ends_ms) < 30 and shard.time_to_next_timer_ms() == ends_ms[-1] + 1, "an age only has to double"
    monkeypatch.setattr(timers, "EXAMINED_QUEUES_MAX", 1)
    shard.run(QueueOp(queue="other"))
    shard.now_ms += 1000
    assert shard.time_to_next_timer_ms() == 1, "the queues that were not examined may have timers"


@pytest.mark.parametrize("fifo", [False, True])
def test_a_message_waits_for_its_date_and_not_for_shard_time(shard, fifo):
    shard.run(create(fifo=fifo), send(b"job", at_ms=NOON_MS + HOUR_MS))
    shard.now_ms += 2 * HOUR_MS
    shard.date_ms += HOUR_MS - 1
    assert not shard.receive() and shard.query(soon=True) == QueueStates(ready=False, wait_ms=1)
    assert shard.query(peek={"count": 1}).peeked.messages[0].hidden_ms == 1
    assert shard.query().queues[0].delayed == 1
    shard.date_ms += 501
    state = shard.query().queues[0]
    assert (state.ready, state.delayed, state.oldest_ms) == (1, 0, 500) and shard.query(soon=True).ready
    assert shard.receive() == [b"job"]


def test_one_clock_cannot_make_a_date_pass(shard):
    shard.run(send(b"job", at_ms=NOON_MS + HOUR_MS))
    shard.has_peers, shard.date_ms = True, NOON_MS + 2 * HOUR_MS
    assert not shard.receive()
    shard.clock.observe("n2", NOON_MS, 0.0)
    assert not shard.receive()
    shard.clock.observe("n3", NOON_MS + HOUR_MS, 0.0)
    assert shard.receive() == [b"job"]


@pytest.mark.parametrize("running_ms", [100, 10 * HOUR_MS], ids=["cluster was down", "cluster has run"])
def test_overdue_messages_come_by_priority_and_date(shard, monkeypatch, running_ms):
    monkeypatch.setattr(schedule, "RELEASED_MESSAGES_MAX", 2)
    shard.run(
        create(kept_ms=100 * HOUR_MS), *(send(b"%d" % hour, at_ms=NOON_MS + hour * HOUR_MS) for hour in (5, 4, 3, 1))
    )
    shard.run(send(b"urgent", at_ms=NOON_MS + 2 * HOUR_MS, priority=1))
    shard.now_ms += running_ms
    shard.date_ms += 10 * HOUR_MS
    assert [body for _ in range(6) for body in shard.receive()] == [b"urgent", b"1", b"3", b"4", b"5"]


@pytest.mark.parametrize("wait", ["delay_ms", "at_ms"])
def test_the_order_is_exact_however_many_messages_become_ready_together(shard, wait):
    start_ms = NOON_MS if wait == "at_ms" else 0
    shard.run(*[send(b"low", priority=1, **{wait: start_ms + 1})] * 201)
    shard.run(send(b"high", priority=9, **{wait: start_ms + 2}))
    shard.now_ms += 10
    shard.date_ms += 10
    shard.run(send(b"new", priority=1))
    assert shard.receive(count=203) == [b"high", *[b"low"] * 201, b"new"]


def test_a_release_does_not_share_its_log_entry_with_a_large_message(shard):
    shard.run(send(bytes(2 << 20)), send(b"job", at_ms=NOON_MS + 1))
    shard.date_ms += 1
    assert QueueOpResult.FromString(shard.run(receive()).results[0]) == QueueOpResult(has_more=True)
    assert [len(body) for _ in range(2) for body in shard.receive()] == [2 << 20, 3]


def test_a_redrive_moves_a_message_whose_date_has_passed(shard):
    shard.run(send(at_ms=NOON_MS + 1), send(at_ms=NOON_MS + 2))
    shard.date_ms += 1
    redrive = QueueOp(kind=QueueOp.REDRIVE, queue="q", other="other")
    results = [QueueOpResult.FromString(shard.run(redrive).results[0]) for _ in range(2)]
    assert [(result.count, result.has_more) for result in results] == [(0, True), (1, False)]


@pytest.mark.parametrize(
    ("op", "field"),
    [
        (send(delay_ms=5000), "delay"),
        (send(at_ms=NOON_MS + 5000), "at"),
        (QueueOp(kind=QueueOp.SEND_ALL, queue="q", bodies=[b""], delay_ms=5000), "delay"),
        (create(kept_ms=5000, delay_ms=5000), "delay"),
    ],
)
def test_a_message_that_would_expire_while_it_waits_is_refused(shard, op, field):
    shard.run(create(kept_ms=5000))
    result = shard.run(op)
    assert result.code == Code.INVALID_ARGUMENT and result.message.startswith(f"{field}: a message that waits 5 s")
    assert not shard.run(send(delay_ms=4999), send(at_ms=NOON_MS + 4999)).code
    assert shard.query().queues[0].delayed == 2
