"""The final reads of a delivery workload report a loss only after a reply that proves it."""

import asyncio

import pytest

from tenfold.chaos.selftest.checkers.delivery import check_delivery
from tenfold.chaos.selftest.history import Recorder, make_header, read_history
from tenfold.chaos.selftest.workloads.generic.clients import start_task
from tenfold.chaos.selftest.workloads.generic.delivery import (
    DRAIN_TIMEOUT_S,
    DeliveryOptions,
    DeliveryWorkload,
    LaneGuarantees,
    PartialReceipts,
)
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, WorkloadContext
from tenfold.cluster.errors import Code, TenfoldError
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time
ITEM, NOTHING, NO_PARTITION, NO_REPLY = "item", "nothing", "no partition", "no reply"
LATE_S = DRAIN_TIMEOUT_S + 1


class ScriptedChannel:
    """Accepts one item. `script` says what a receive returns from each second on, until the item is acknowledged."""

    def __init__(self, script, failing_acks):
        self._script = script
        self._failing_acks = failing_acks
        self._began_s = asyncio.get_running_loop().time()

    async def open(self, lane):
        return LaneGuarantees()

    async def send(self, lane, items, *, deadline_s):
        pass

    async def receive(self, lane, count, hidden_ms, *, deadline_s):
        await asyncio.sleep(0.3)
        elapsed_s = asyncio.get_running_loop().time() - self._began_s
        reply = self._script[max(second for second in self._script if second <= elapsed_s)]
        if reply == NO_REPLY:
            raise TenfoldError(Code.DEADLINE_EXCEEDED)
        return {ITEM: {"0-0.1": None}, NOTHING: {}, NO_PARTITION: PartialReceipts()}[reply]

    async def acknowledge(self, receipts, *, deadline_s):
        if self._failing_acks:
            self._failing_acks -= 1
            raise TenfoldError(Code.NOT_LEADER)
        self._script = {0: NOTHING}
        return []


@pytest.mark.parametrize(
    ("script", "failing_acks", "lost", "unverified"),
    [
        pytest.param({0: NO_PARTITION}, 0, 0, 1, id="never assigned"),
        pytest.param({0: NO_PARTITION, LATE_S: ITEM}, 0, 0, 0, id="assigned late"),
        pytest.param({0: NO_PARTITION, LATE_S: NOTHING}, 0, 1, 0, id="assigned late and lost"),
        pytest.param({0: NO_REPLY, LATE_S: NOTHING, LATE_S + 1: ITEM}, 0, 0, 0, id="hidden by a lost reply"),
        pytest.param({0: NO_REPLY, LATE_S: NOTHING}, 0, 1, 0, id="lost beside a lost reply"),
        pytest.param({0: ITEM, 0.5: NOTHING, 2: ITEM}, 1, 0, 0, id="hidden after a failed acknowledgement"),
        pytest.param({0: ITEM, 0.5: NOTHING}, 1, 1, 0, id="lost after a failed acknowledgement"),
    ],
)
async def test_only_an_empty_reply_for_the_whole_lane_proves_a_loss(tmp_path, script, failing_acks, lost, unverified):
    result = (await check_final_reads(tmp_path / "history", ScriptedChannel(script, failing_acks))).result
    assert (result.acknowledged_lost, result.acknowledged_unverified) == (lost, unverified)


@pytest.mark.parametrize(
    ("script", "ack", "violation"),
    [
        pytest.param({0: NO_PARTITION}, None, "never gave it all partitions", id="never assigned"),
        pytest.param({0: NO_PARTITION, 5: NO_REPLY}, None, "", id="never assigned during an outage"),
        pytest.param({0: ITEM}, 0.1, "kept returning", id="refused although in time"),
        pytest.param({0: ITEM}, 1.5, "", id="refused because it was late"),
        pytest.param({0: ITEM}, TenfoldError(Code.NOT_LEADER), "", id="never acknowledged during an outage"),
    ],
)
async def test_only_failed_or_late_requests_excuse_final_reads_that_get_nowhere(tmp_path, script, ack, violation):
    async def refuse(receipts, *, deadline_s):
        if isinstance(ack, Exception):
            raise ack
        await advance_time(ack)
        return list(receipts)

    channel = ScriptedChannel(script, 0)
    channel.acknowledge = refuse
    check = await check_final_reads(tmp_path / "history", channel)
    stalls = [text for text in check.violations if "after healing" in text]  # The script does not hide its item either.
    assert [violation in text for text in stalls] == [True] * bool(violation)
    assert check.result.verdict != "ok" and "not drained" in check.undecided[0]


@pytest.mark.parametrize(("copies", "has_stalled"), [(1, False), (1000, True)])
async def test_a_backlog_of_earlier_deliveries_is_no_endless_redelivery(tmp_path, copies, has_stalled):
    """Consumers have received all items before, but their acknowledgements have failed."""
    items = [f"0-0.{number}" for number in range(1, 120)]
    backlog = [item for item in items for _ in range(copies)]

    async def receive(lane, count, hidden_ms, *, deadline_s):
        await advance_time(0.3)
        return {backlog.pop(): None} if backlog else {}

    channel = ScriptedChannel({}, 0)
    channel.receive = receive
    check = await check_final_reads(tmp_path / "history", channel, received_before=items)
    assert any("kept returning" in text for text in check.violations) == has_stalled


async def check_final_reads(path, channel, received_before=()):
    with Recorder(path, make_header(1, {}, {})) as recorder:
        context = WorkloadContext(recorder, [ClientSlot(None, start_task)], 1, 1, 1000.0)
        workload = DeliveryWorkload(context, lambda client: channel, DeliveryOptions(hidden_ms=(1500,)))
        await workload.open()
        await workload._send_batch(workload._new_client(workload._lanes[0], channel, 0), received_before or ["0-0.1"])
        workload._lanes[0].acknowledged.update(received_before)
        await workload.read_back()
    return check_delivery(read_history(path), path)
