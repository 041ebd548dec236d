"""The queue engine: which messages a receive returns, and which receipts delete them."""

import random

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.queue import groups, store
from tenfold.node.engines.queue.deduplication import DEDUPLICATION_WINDOW_MS
from tenfold.node.engines.queue.messages import MessageTable
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueOpResult, QueueQuery, QueueSettings, QueueStates
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp
from tests.node.engines.database.restored_world import YEAR_MS, descendants, restore
from tests.node.engines.database.skewed_shard import Shard
from tests.node.engines.database.store_world import StoreWorld


@pytest.fixture
def world():
    return StoreWorld("queue")


def run_ops(world, *ops):
    result = world.run(*ops)
    assert not result.code, result.message
    return [QueueOpResult.FromString(body) for body in result.results]


def send(body, **fields):
    return QueueOp(kind=QueueOp.SEND, queue="q", body=body, **fields)


def receive(world, count=1, delay_ms=-1):
    (result,) = run_ops(world, QueueOp(kind=QueueOp.RECEIVE, queue="q", count=count, delay_ms=delay_ms))
    return list(result.messages)


def delete(message):
    return QueueOp(kind=QueueOp.DELETE, queue="q", id=message.id, receives=message.receives)


def test_a_message_goes_to_one_consumer_at_a_time_until_it_is_deleted(world):
    run_ops(world, send(b"a"), send(b"b"))
    first, second = receive(world, count=10)
    assert [first.body, second.body] == [b"a", b"b"] and not receive(world)
    world.now_ms += 30_001
    again, _ = receive(world, count=10)
    assert (again.body, again.receives) == (b"a", 2)
    assert not run_ops(world, delete(first))[0].found, "the receipt is outdated"
    assert run_ops(world, delete(again))[0].found
    world.now_ms += 30_001
    assert [message.body for message in receive(world, count=10)] == [b"b"]


def test_a_rejected_transaction_stores_nothing(world):
    run_ops(world, send(b"kept"))
    unknown = QueueOp(kind=QueueOp.SEND, queue="other", body=b"x", known=True)
    rejected = world.run(send(b"lost"), unknown)
    assert (rejected.code, rejected.failed) == (Code.CONDITION_FAILED, 1)
    states = QueueStates.FromString(world.ask(QueueQuery(queue="q")))
    assert states.queues[0].ready == 1


def test_settings_that_were_rolled_back_are_not_cached(world):
    def hide_for(seconds):
        settings = QueueSettings(visibility_ms=1000 * seconds).SerializeToString()
        return QueueOp(kind=QueueOp.SET, queue="q", about=settings)

    run_ops(world, hide_for(5), send(b"a"))
    failing_delete = QueueOp(kind=QueueOp.DELETE, queue="q", id=1, receives=1, require_current=True)
    assert world.run(hide_for(50), send(b"b"), failing_delete).code == Code.CONDITION_FAILED
    (message,) = receive(world)
    assert message.due == world.now_ms + 5000
    run_ops(world, hide_for(7))
    world.now_ms += 5000
    (message,) = receive(world)
    assert message.due == world.now_ms + 7000


def states(world, **fields):
    return QueueStates.FromString(world.ask(QueueQuery(queue="q", **fields)))


def create_queue(world, queue="q", **settings):
    encoded_settings = QueueSettings(**settings).SerializeToString()
    return world.run(QueueOp(kind=QueueOp.SET, queue=queue, about=encoded_settings))


def test_an_empty_receive_reports_when_the_next_message_is_due(world):
    run_ops(world, send(b"a", delay_ms=700))
    (empty,) = run_ops(world, QueueOp(kind=QueueOp.RECEIVE, queue="q"))
    assert empty.wait_ms == 700 and not states(world, soon=True).ready
    world.now_ms += 700
    assert receive(world, delay_ms=5000)
    assert run_ops(world, QueueOp(kind=QueueOp.RECEIVE, queue="q"))[0].wait_ms == 5000


def test_expired_messages_are_hidden_and_oversized_ones_rejected(world):
    settings = QueueSettings(kept_ms=60_000, bytes_max=10).SerializeToString()
    run_ops(world, QueueOp(kind=QueueOp.SET, queue="q", about=settings), send(b"a"))
    assert world.run(send(b"x" * 11)).code == Code.INVALID_ARGUMENT
    world.now_ms += 60_002
    run_ops(world, send(b"b"))
    assert states(world).queues[0].ready == 1
    assert [message.body for message in receive(world, count=10)] == [b"b"]


def test_a_purge_runs_in_batches_and_keeps_messages_sent_meanwhile(world, monkeypatch):
    monkeypatch.setattr(store, "DELETE_BATCH_MAX", 2)
    run_ops(world, *(send(b"%d" % number) for number in range(3)))
    (first,) = run_ops(world, QueueOp(kind=QueueOp.PURGE, queue="q"))
    run_ops(world, send(b"new"))
    assert first.has_more and not run_ops(world, QueueOp(kind=QueueOp.PURGE, queue="q", id=first.id))[0].has_more
    assert [number.body for number in receive(world, count=10)] == [b"new"]


def test_a_deduplication_id_is_remembered_for_five_minutes(world):
    (first,) = run_ops(world, send(b"a", dedup_id="x"))
    world.now_ms += DEDUPLICATION_WINDOW_MS - 1
    (again,) = run_ops(world, send(b"a", dedup_id="x"))
    assert (again.found, again.id) == (True, first.id)
    world.now_ms += 3
    assert not run_ops(world, send(b"a", dedup_id="x"))[0].found


def test_a_receive_returns_no_more_than_fits_into_a_log_entry(world):
    body = b"x" * 400_000
    for _ in range(5):
        run_ops(world, send(body))
    assert [len(receive(world, count=10)) for _ in range(3)] == [2, 2, 1]


def test_large_dead_letters_are_moved_and_forwarded_in_batches(world):
    settings = QueueSettings(receives_max=1, dead="dead", visibility_ms=1000).SerializeToString()
    run_ops(world, QueueOp(kind=QueueOp.SET, queue="q", about=settings))
    for number in range(5):
        run_ops(world, send(b"%d" % number * 400_000))
        assert receive(world)
    world.now_ms += 1000
    run_ops(world, send(b"alive"))
    results = [run_ops(world, QueueOp(kind=QueueOp.RECEIVE, queue="q", count=10))[0] for _ in range(3)]
    assert [result.has_more for result in results] == [True, True, False] and results[-1].messages[0].body == b"alive"

    outbox = world.unfinished_work()
    assert len(outbox.outbox) == 3 and outbox.more
    world.txn(Txn(step=Txn.SENT, numbers=outbox.numbers[-1:]))
    outbox = world.unfinished_work()
    assert len(outbox.outbox) == 2 and not outbox.more


def test_a_message_from_another_shard_is_accepted_despite_the_limits(world):
    """Otherwise it would block the sending shard's outbox for ever."""
    settings = QueueSettings(bytes_max=10).SerializeToString()
    run_ops(world, QueueOp(kind=QueueOp.SET, queue="q", about=settings))
    large = TxnOp(layer="queue", key=b"q", body=send(b"x" * 11).SerializeToString())
    assert not world.txn(Txn(step=Txn.SEND, home=7, numbers=[1], ops=[large])).code
    assert [message.body for message in receive(world)] == [b"x" * 11]


def test_a_drop_waits_for_a_prepared_send(world):
    run_ops(world, QueueOp(kind=QueueOp.SET, queue="q", about=QueueSettings().SerializeToString()))
    op = TxnOp(layer="queue", key=b"q", body=send(b"promised", known=True).SerializeToString())
    assert not world.txn(Txn(step=Txn.PREPARE, id=b"t", home=7, ops=[op])).code
    assert world.run(QueueOp(kind=QueueOp.DROP, queue="q")).code == Code.TRANSACTION_CONFLICT
    assert not world.txn(Txn(step=Txn.FINISH, id=b"t", committed=True)).code
    assert [message.body for message in receive(world)] == [b"promised"]


@pytest.mark.parametrize("scan_limit", [3, 1000])
def test_a_fifo_queue_delivers_each_group_in_order_to_one_consumer_at_a_time(world, monkeypatch, scan_limit):
    """Compare a random sequence of operations with a model of the queue."""
    monkeypatch.setattr(groups, "SCANNED_MESSAGES_MAX", scan_limit)
    rng = random.Random(1)
    settings = QueueSettings(fifo=True, visibility_ms=10).SerializeToString()
    run_ops(world, QueueOp(kind=QueueOp.SET, queue="q", about=settings))
    pending = {group: [] for group in "abcdef"}
    in_flight = {}  # received messages by id
    received = 0
    for _ in range(800):
        world.now_ms += rng.randrange(3)
        in_flight = {message_id: delivery for message_id, delivery in in_flight.items() if delivery.due > world.now_ms}
        step = rng.random()
        if step < 0.4:
            group = rng.choice("abcdef")
            pending[group].append(run_ops(world, send(b"", group=group))[0].id)
        elif step < 0.7:
            batch = receive(world, count=rng.choice((1, 3)))
            busy = {delivery.group for delivery in in_flight.values()}
            free = {group for group, ids in pending.items() if ids and group not in busy}
            assert {delivery.group for delivery in batch} <= free and bool(batch) == bool(free)
            if batch:
                assert [delivery.id for delivery in batch] == pending[batch[0].group][: len(batch)]
            in_flight |= {delivery.id: delivery for delivery in batch}
            received += len(batch)
        elif in_flight:
            message = in_flight.pop(rng.choice(list(in_flight)))
            if rng.random() < 0.8:
                assert run_ops(world, delete(message))[0].found
                pending[message.group].remove(message.id)
            else:
                change = QueueOp(kind=QueueOp.CHANGE, queue="q", id=message.id, receives=message.receives)
                assert run_ops(world, change)[0].found, "the release succeeds"
    assert received > 100


@pytest.mark.long
def test_a_fifo_queue_with_a_large_backlog_can_be_received(world):
    settings = QueueSettings(fifo=True, visibility_ms=30_000).SerializeToString()
    run_ops(world, QueueOp(kind=QueueOp.SET, queue="q", about=settings))
    for _ in range(50):
        run_ops(world, *(send(b"x" * 100, group=f"{number}") for number in range(200)))
    assert [receive(world)[0].group for _ in range(200)] == [f"{number}" for number in range(200)]
    assert not receive(world)


def test_the_highest_priority_is_received_first_even_after_being_hidden(world):
    run_ops(
        world,
        send(b"low"),
        send(b"high", priority=9),
        send(b"middle", priority=5),
        send(b"later", priority=7, delay_ms=500),
    )
    assert [message.body for message in receive(world, count=2, delay_ms=1000)] == [b"high", b"middle"]
    world.now_ms += 1000
    run_ops(world, send(b"new"))
    assert [message.body for message in receive(world, count=10)] == [b"high", b"later", b"middle", b"low", b"new"]


def test_the_backoff_grows_with_each_failed_attempt(world):
    create_queue(world, visibility_ms=1000, backoff_ms=100, backoff_ms_max=300, receives_max=5, dead="dead")
    run_ops(world, send(b"a"))
    for backoff in (100, 200, 300):
        (message,) = receive(world)
        assert message.due == world.now_ms + 1000, "the reported deadline excludes the backoff"
        if backoff == 200:  # released instead of timing out
            release = QueueOp(kind=QueueOp.CHANGE, queue="q", id=message.id, receives=message.receives, delay_ms=-1)
            assert run_ops(world, release)[0].found
        else:
            world.now_ms += 1000
        world.now_ms += backoff - 1
        assert not receive(world)
        world.now_ms += 1
    assert receive(world)[0].receives == 4


def test_the_backoff_is_added_to_an_extension_but_not_to_an_explicit_delay(world):
    create_queue(world, visibility_ms=1000, backoff_ms=5000, backoff_ms_max=5000)
    run_ops(world, send(b"a"))
    for longer, hidden_ms in ((False, 700), (True, 5700)):
        (message,) = receive(world)
        change = QueueOp(kind=QueueOp.CHANGE, queue="q", id=message.id, receives=message.receives)
        change.delay_ms, change.longer = 700, longer
        assert run_ops(world, change)[0].found
        world.now_ms += hidden_ms - 1
        assert not receive(world)
        world.now_ms += 1
    assert receive(world)


def test_an_untried_receive_does_not_count_towards_max_receives(world):
    create_queue(world, visibility_ms=1000, backoff_ms=100, backoff_ms_max=300, receives_max=2, dead="dead")
    run_ops(world, send(b"a"))
    for receives in (1, 2, 3):
        (message,) = receive(world)
        release = QueueOp(
            kind=QueueOp.CHANGE, queue="q", id=message.id, receives=message.receives, delay_ms=1, untried=True
        )
        assert message.receives == receives and run_ops(world, release)[0].found
        assert run_ops(world, release)[0].found, "a repeated release counts once"
        world.now_ms += 101
    for _ in range(2):
        assert receive(world), "it was tried less than twice"
        assert not run_ops(world, release)[0].found, "the receipt is outdated"
        world.now_ms += 1100
    assert not receive(world)
    deliver_outbox(world)
    assert counts(world, "dead") == (1, 0, 0)


def test_an_outdated_receipt_is_refused_after_several_untried_receives(world):
    create_queue(world, visibility_ms=1000, backoff_ms=100, backoff_ms_max=300)
    run_ops(world, send(b"a"))
    for _ in range(3):
        (message,) = receive(world)
        release = QueueOp(kind=QueueOp.CHANGE, queue="q", id=message.id, receives=message.receives, untried=True)
        assert run_ops(world, release)[0].found
    outdated = QueueOp(kind=QueueOp.CHANGE, queue="q", id=message.id, receives=1, delay_ms=-1)
    assert not run_ops(world, outdated)[0].found


def test_a_full_queue_suggests_when_to_retry(world):
    create_queue(world, length_max=2, kept_ms=60_000)
    run_ops(world, send(b"a"), send(b"b", dedup_id="b"))
    world.now_ms += 4000
    rejected = world.run(send(b"c"))
    assert (rejected.code, rejected.wait_ms) == (Code.QUEUE_FULL, 2000), "two messages leave per waiting time"
    assert run_ops(world, send(b"b", dedup_id="b"))[0].found, "a duplicate is not rejected"
    assert run_ops(world, delete(receive(world)[0]))[0].found
    run_ops(world, send(b"c"))
    assert world.run(send(b"d")).code == Code.QUEUE_FULL
    world.now_ms += 60_000
    assert not world.run(send(b"d")).code, "the other messages have expired"


def test_expired_messages_do_not_count_towards_the_length_limit(world):
    """This holds even if newer messages have a higher priority and come first in the index."""
    create_queue(world, length_max=100, kept_ms=2000)
    run_ops(world, *(send(b"old") for _ in range(50)))
    world.now_ms += 2200
    run_ops(world, *(send(b"new", priority=9) for _ in range(50)))
    run_ops(world, send(b"new"))
    assert counts(world, "q") == (51, 0, 0)


@pytest.mark.parametrize("retention_ms", [0, 60_000])
def test_a_longer_retention_brings_no_expired_message_back(world, monkeypatch, retention_ms):
    monkeypatch.setattr(store, "DELETE_BATCH_MAX", 2)
    create_queue(world, kept_ms=2000)
    run_ops(world, *(send(b"old") for _ in range(5)))
    world.now_ms += 2200
    run_ops(world, send(b"new"))
    settings = QueueSettings(kept_ms=retention_ms, visibility_ms=1).SerializeToString()
    while run_ops(world, QueueOp(kind=QueueOp.SET, queue="q", about=settings, in_steps=True))[0].has_more:
        assert counts(world, "q") == (1, 0, 0)
    assert [message.body for message in receive(world, count=9)] == [b"new"]


def test_expired_messages_in_flight_do_not_block_their_group(world, monkeypatch):
    monkeypatch.setattr(store, "EXAMINED_MESSAGES_MAX", 1)
    create_queue(world, fifo=True, kept_ms=2000, visibility_ms=60_000)
    run_ops(world, send(b"old"), send(b"old"))
    assert len(receive(world, count=2)) == 2
    world.now_ms += 2200
    run_ops(world, send(b"new"))
    assert [message.body for message in receive(world)] == [b"new"]


def test_a_redrive_keeps_the_priority_of_a_message_that_was_hidden(world):
    run_ops(world, send(b"low"), QueueOp(queue="dead", body=b"high", priority=5, delay_ms=100))
    world.now_ms += 100
    run_ops(world, QueueOp(kind=QueueOp.REDRIVE, queue="dead", other="q"))
    deliver_outbox(world)
    assert [message.body for message in receive(world, count=2)] == [b"high", b"low"]


def test_a_queue_full_of_delayed_messages_suggests_waiting_for_the_first(world):
    create_queue(world, length_max=2)
    run_ops(world, send(b"a", delay_ms=3000), send(b"b", delay_ms=3_600_000))
    assert world.run(send(b"c")).wait_ms == 3000
    world.now_ms += 3000
    assert run_ops(world, delete(receive(world)[0]))[0].found
    run_ops(world, send(b"c", delay_ms=3_600_000))
    assert world.run(send(b"d")).wait_ms == store.RETRY_AFTER_MS_MAX


def test_the_length_limit_is_divided_among_the_partitions(world):
    create_queue(world, length_max=7, partitions=4)
    run_ops(world, send(b"a"))
    assert world.run(send(b"b")).code == Code.QUEUE_FULL


def test_redrive_returns_dead_letters_to_their_source_queue(world):
    create_queue(world, receives_max=1, dead="dead", visibility_ms=1000)
    create_queue(world, "dead")
    run_ops(world, send(b"0"), send(b"1"), QueueOp(kind=QueueOp.SEND, queue="dead", body=b"of nobody"))
    assert len(receive(world, count=2)) == 2
    world.now_ms += 1000
    assert not receive(world)
    deliver_outbox(world)
    assert counts(world, "dead") == (3, 0, 0) and counts(world, "q") == (0, 0, 0)

    redrive = QueueOp(kind=QueueOp.REDRIVE, queue="dead")
    assert run_ops(world, redrive)[0].count == 2
    deliver_outbox(world)
    assert [(message.body, message.receives) for message in receive(world, count=9)] == [(b"0", 1), (b"1", 1)]
    assert counts(world, "dead") == (1, 0, 0)
    redrive.other = "q"
    assert run_ops(world, redrive)[0].count == 1
    deliver_outbox(world)
    assert [message.body for message in receive(world)] == [b"of nobody"]


@pytest.mark.parametrize("has_fallback", [True, False])
def test_a_message_for_a_missing_queue_goes_to_its_fallback_queue_if_that_exists(world, has_fallback):
    if has_fallback:
        create_queue(world)
    run_ops(world, QueueOp(kind=QueueOp.SEND, queue="missing", body=b"a", only_if_created=True, fallback_queue="q"))
    deliver_outbox(world)
    assert [message.body for message in receive(world, count=9)] == ([b"a"] if has_fallback else [])
    assert not world.unfinished_work().outbox


def deliver_outbox(world):
    """Deliver the shard's outbox to the shard itself."""
    outbox = world.unfinished_work()
    assert not world.txn(Txn(step=Txn.SEND, home=1, numbers=outbox.numbers, ops=outbox.outbox)).code
    world.txn(Txn(step=Txn.SENT, numbers=outbox.numbers[-1:]))


def counts(world, name):
    (state,) = QueueStates.FromString(world.ask(QueueQuery(queue=name))).queues
    return state.ready, state.received, state.delayed


@pytest.mark.long
def test_message_counts_match_a_model(world, monkeypatch):
    """Run random operations with a limit so low that only some hidden messages are counted."""
    count_limit = 3
    monkeypatch.setattr("tenfold.node.engines.queue.counts.COUNTED_MESSAGES_MAX", count_limit)
    create_queue(world, kept_ms=200, visibility_ms=20)
    rng = random.Random(2)
    stored = {}  # by id: time of the send, due time, receive count
    compared = 0
    for _ in range(600):
        world.now_ms += rng.randrange(4)
        step = rng.random()
        if step < 0.5:
            delay_ms = rng.choice((0, 0, 30))
            stored[run_ops(world, send(b"", delay_ms=delay_ms))[0].id] = (world.now_ms, world.now_ms + delay_ms, 0)
        else:
            for message in receive(world, count=3):
                if step < 0.7:
                    assert run_ops(world, delete(message))[0].found
                    del stored[message.id]
                else:
                    stored[message.id] = (stored[message.id][0], message.due, message.receives)
        retained = [entry for entry in stored.values() if entry[0] + 1 >= world.now_ms - 200]
        ready = [due for _, due, _ in retained if due <= world.now_ms]
        hidden = [receives for _, due, receives in retained if due > world.now_ms]
        if len(retained) < len(stored) and len(hidden) >= count_limit:
            continue
        received = sum(map(bool, hidden))
        if len(hidden) < count_limit:
            assert counts(world, "q") == (len(ready), received, len(hidden) - received)
            compared += 1
        elif len(ready) < count_limit:
            assert counts(world, "q")[0] == len(ready)
            compared += 1
        if ready:
            assert world.now_ms - min(ready) == states(world).queues[0].oldest_ms
    assert compared > 50


def test_new_settings_cannot_change_the_type_and_keep_the_sqs_metadata(world):
    create_queue(world, fifo=True, about="{}")
    assert create_queue(world).code == Code.INVALID_ARGUMENT
    assert not create_queue(world, fifo=True, length_max=5).code
    (state,) = states(world).queues
    assert (state.settings.length_max, state.settings.about) == (5, "{}")


def test_a_database_of_an_earlier_release_stays_usable(monkeypatch):
    """The migration counts the existing messages, and a node of that release can still become leader."""
    changes = store.Store.changes
    monkeypatch.setattr(store.Store, "changes", changes[:1])
    monkeypatch.setattr(store.Store, "batched_migrations", ())
    monkeypatch.setattr(MessageTable, "restore_priorities", lambda *_: None)
    monkeypatch.setattr(MessageTable, "count_attempts", lambda *args: args[-1])
    old = StoreWorld("queue")
    run_ops(old, send(b"a"), send(b"b"))
    (message,) = receive(old)
    monkeypatch.undo()
    old.leader.reset()
    old.follower.reset()
    assert run_ops(old, delete(message))[0].found and counts(old, "q") == (1, 0, 0)
    monkeypatch.setattr(store.Store, "changes", changes[:1])
    monkeypatch.setattr(store.Store, "batched_migrations", ())
    old.leader.reset()
    run_ops(old, send(b"c"))
    monkeypatch.undo()
    assert counts(old, "q") == (2, 0, 0)


@pytest.mark.parametrize(
    ("random_bytes", "zero_bytes", "is_accepted"),
    [(2 << 20, 0, True), (1 << 20, 2_000_000, True), (0, 4_000_000, True), (2_400_000, 0, False)],
)
def test_a_message_is_accepted_only_if_a_receive_fits_into_a_log_entry(world, random_bytes, zero_bytes, is_accepted):
    body = random.Random(1).randbytes(random_bytes) + bytes(zero_bytes)
    result = world.run(send(body))
    if is_accepted:
        op = TxnOp(layer="queue", key=b"k", body=QueueOp(kind=QueueOp.RECEIVE, queue="q").SerializeToString())
        (ran,), delta = world.leader.run([TxnCommand(ops=[Txn(ops=[op])])], world.leader_view, world.now_ms)
        assert body in ran.body and len(ran.body) + len(delta) <= DEFAULT.entry_bytes_max * 7 // 8
    else:
        assert result.code == Code.INVALID_ARGUMENT and "at most 2097152" in result.message
        assert world.run(QueueOp(kind=QueueOp.SEND_ALL, queue="q", bodies=[b"a", body])).code == Code.INVALID_ARGUMENT
        assert not receive(world)


@pytest.mark.parametrize("is_fifo", [False, True])
def test_large_messages_are_read_only_as_far_as_they_are_returned(is_fifo):
    shard = Shard()
    shard.create_queue("q", fifo=is_fifo)
    body = bytes(256_000)
    shard.queue("SEND_ALL", "q", bodies=[body] * 20)
    rows = []
    shard.connection.row_trace = lambda _, row: rows.append(row) or row
    assert len(shard.receive("q", count=1000)) == 4
    assert sum(body in row for row in rows) == 5


@pytest.mark.parametrize("is_fifo", [False, True])
def test_a_redrive_in_batches_moves_all_but_the_messages_in_flight(is_fifo):
    shard = Shard()
    shard.create_queue("q", fifo=is_fifo)
    for number in range(8):
        shard.queue("SEND", "q", priority=0 if is_fifo else number)
    assert shard.receive("q")
    step = QueueOpResult(has_more=True)
    while step.has_more:
        step = shard.queue("REDRIVE", "q", other="destination", count=2, id=step.id, after_id=step.after_id)
    (state,) = shard.ask_queue("q").queues
    assert (state.ready, state.received) == (0, 1)


def test_an_expired_backlog_is_neither_counted_nor_in_the_way(world, monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.queue.counts.COUNTED_MESSAGES_MAX", 10)
    create_queue(world, kept_ms=1000)
    run_ops(world, *(send(b"old", priority=number % 3) for number in range(200)))
    world.now_ms += 1
    run_ops(world, send(b"low"), send(b"high", priority=1))
    world.now_ms += 1001  # their last millisecond
    assert counts(world, "q") == (2, 0, 0)
    assert [message.body for message in states(world, peek={"count": 9}).peeked.messages] == [b"high", b"low"]
    assert [message.body for message in receive(world, count=9)] == [b"high", b"low"]


@pytest.fixture
def queues():
    world = StoreWorld("queue")
    create_queue(world, kept_ms=10_000, visibility_ms=1000)
    return world


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_receipt_deletes_a_message_only_in_the_cluster_that_issued_it(queues, is_reset):
    receipts = {}
    for world in descendants(queues):
        if is_reset:
            assert world.txn(Txn(step=Txn.WIPE, wipe={"rows_max": 1000, "final": True})).wiped_in_commit
            world.leader = StoreWorld("queue").leader  # A new leader knows only what is stored.
        run_ops(world, send(b"new"))
        (receipts[world],) = receive(world)
    for world in receipts:
        foreign = [delete(receipt) for issuer, receipt in receipts.items() if issuer is not world]
        assert not any(result.found for result in run_ops(world, *foreign))
        assert run_ops(world, delete(receipts[world]))[0].found


def test_messages_of_every_era_are_retained_exactly_as_long_as_without_a_restore(queues):
    def count_over_time(world, interrupt):
        for number in range(1, 4):
            run_ops(world, send(b"just before"))
            world = interrupt(world, number * YEAR_MS)
            run_ops(world, send(b"just after"))
            world.now_ms += 1000
        world.now_ms += 7000
        counts = []
        for step_ms in [1, 1, 998] * 3:
            world.now_ms += step_ms
            counts.append(states(world).queues[0].ready)
        return counts

    restored_counts = count_over_time(restore(queues, YEAR_MS // 2), restore)
    assert restored_counts == count_over_time(queues, lambda world, _: world) == [6, 4, 4, 4, 2, 2, 2, 0, 0]


def test_a_deduplication_window_continues_across_a_restore(queues):
    def send_once(world):
        return run_ops(world, send(b"job", dedup_id="job"))[0].id

    first = send_once(queues)
    world = restore(queues, YEAR_MS)
    world.now_ms += DEDUPLICATION_WINDOW_MS
    assert send_once(world) == first
    world.now_ms += 2
    second = send_once(world)
    assert first != second == send_once(world)
    world.now_ms += DEDUPLICATION_WINDOW_MS + 2
    assert send_once(world) != second
