"""A node's status, its metrics and the samples of the dashboard show the work that waits for another shard."""

from types import SimpleNamespace

import pytest

from tenfold.client.cli.cluster.status_view import deliveries_document, deliveries_text
from tenfold.client.queue import write_key_op
from tenfold.cluster.errors import invalid
from tenfold.node.engines.database.database import Database
from tenfold.node.protocols.metrics.collector import _delivery_metrics
from tenfold.proto.gen.queue_pb2 import QueueOp
from tenfold.proto.gen.txn_pb2 import Txn, TxnOp
from tests.node.engines.two_phase_commit.delivery_world import DeliveryWorld, fail_jobs, name_in

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


def statuses(world):
    node = world.leader(world.source)
    return [SimpleNamespace(reply=node.status())]


def read_metrics(world):
    samples = (sample for metric in _delivery_metrics(world.leader(world.source)) for sample in metric.samples)
    return {(sample.name, *sample.labels.values()): sample.value for sample in samples}


async def test_a_backlog_has_its_length_age_and_cause_until_it_is_delivered():
    async with DeliveryWorld() as world, world.client() as client, world.sweeping():
        source, lost, stuck = world.source, world.lost, name_in(world.lost, "stuck")
        await world.crash(world.victim)
        await fail_jobs(client, name_in(source, "mails"), stuck, [b"x"] * 120)
        await fail_jobs(client, name_in(source, "orders"), name_in(world.healthy, "passing"), [b"x"])
        prepare = Txn(step=Txn.PREPARE, id=b"t", home=lost, ops=[write_key_op(name_in(source, "key"), "x")])
        await client.txn.send(source, prepare, client.txn.deadline(5))
        assert deliveries_text(statuses(world)) == [], "nothing is overdue yet"

        await world.advance_time(6)
        deliveries, transactions = deliveries_document(statuses(world))["backlogs"]
        expected = {"shard": source, "target_shard": lost, "cause": "no_majority", "age_s": pytest.approx(6.5, abs=1)}
        assert deliveries == deliveries | expected | {"kind": "deliveries", "length": 120}
        assert transactions == transactions | expected | {"kind": "transactions", "length": 1}
        line = deliveries_text(statuses(world))[0]
        assert line.startswith(
            f"120 deliveries waiting from shard {source} to shard {lost}, the oldest (to queue {stuck})"
        )
        assert f"shard {lost} has no reachable majority" in line
        assert read_metrics(world)["tenfold_backlog_length", "deliveries", str(source), str(lost), "no_majority"] == 120

        await world.start(world.victim)
        await world.until(lambda: not deliveries_text(statuses(world)), "the backlog is delivered")
        assert not read_metrics(world)


async def test_a_target_that_refuses_a_delivery_is_not_said_to_be_down(monkeypatch):
    def refuse(database, txn, now_ms):
        raise invalid("ops", "refused for the test")

    monkeypatch.setattr(Database, "apply_delivery", refuse)
    async with DeliveryWorld() as world, world.client() as client, world.sweeping():
        await fail_jobs(client, name_in(world.source, "mails"), name_in(world.healthy, "dead"), [b"x"])
        await world.advance_time(4)
        (backlog,) = deliveries_document(statuses(world))["backlogs"]
        assert backlog["cause"] == "error" and "refused for the test" in backlog["detail"]


async def test_discarded_messages_are_reported():
    async with DeliveryWorld() as world, world.client() as client, world.sweeping():
        queue = name_in(world.source, "deleted")
        copy = TxnOp(
            layer="queue", key=queue.encode(), body=QueueOp(queue=queue, only_if_created=True).SerializeToString()
        )
        delivery = Txn(step=Txn.SEND, home=world.healthy, ops=[copy, copy], numbers=[1, 2])
        await client.txn.send(world.source, delivery, client.txn.deadline(5))
        await world.advance_time(2)
        assert deliveries_text(statuses(world)) == [
            f"2 messages for queue {queue} discarded, the last 2 s ago: it did not exist or refused them"
        ]
        assert read_metrics(world) == {("tenfold_deliveries_discarded_total", str(world.source), f"queue {queue}"): 2}
