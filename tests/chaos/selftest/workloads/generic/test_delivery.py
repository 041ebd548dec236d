"""The delivery checker on written histories, and the delivery workload's handling of errors."""

import time
from pathlib import Path

import pytest

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.delivery import DRAIN_ABANDONED, check_delivery
from tenfold.chaos.selftest.history import History, HistoryError, Operation, Recorder, make_header
from tenfold.chaos.selftest.workloads.generic.clients import start_task
from tenfold.chaos.selftest.workloads.generic.delivery import DeliveryOptions, DeliveryWorkload, LaneGuarantees
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, WorkloadContext
from tenfold.cluster.errors import Code, TenfoldError

GOOD = "0-1 send a.1 | 2-3 send a.2 | 4-5 take a.1 | 6-7 done a.1 | 8-9 take a.2 | 10-11 done a.2"
END = " | 90-91 take - final"
NO_DEAD_LETTERS = " | 92-93 rescue - final"


def parse_story(story):
    """Parse operations of the form `START-END FUNCTION ITEM+ITEM FLAGS`, with times in milliseconds.

    Without an end, the outcome is unknown. The visibility timeout is 20 ms, or none with the flag `loose`. An
    acknowledgement comes from the item's last receiver, or its `first`, and `late` means that it was refused.
    """
    operations = []
    for process, line in enumerate(story.split(" | ")):
        span, f, items, *flags = line.split()
        start, _, end = span.partition("-")
        operation = Operation(process, f, "lane/1", "info", int(start), None, int(start) * 10**6, None)
        operation.value = None if items == "-" else items.replace("+", " ")
        operation.held = "late" not in flags
        operation.final = "final" in flags
        operation.hidden_ms = None if "loose" in flags else 20
        if end:
            operation.type = "fail" if "fail" in flags else "ok"
            operation.completed = int(end)
            operation.completed_ns = int(end) * 10**6
        if f == "done":
            item = items.split("+")[0]
            receives = [op for op in operations if op.f in ("take", "rescue") and item in str(op.value).split()]
            operation.process = receives[0 if "first" in flags else -1].process
        operations.append(operation)
    return History(make_header(1, {}, {}), operations, [], 10**9)


@pytest.mark.parametrize(
    ("story", "violation"),
    [
        (GOOD + END, ""),
        (f"{GOOD} | 12- send a.3{END}", ""),
        (f"{GOOD} | 12- send a.3 | 14-15 take a.3 | 16- done a.3{END}", ""),
        (f"{GOOD} | 12-13 send a.3{END}", "a.3 was accepted but never delivered"),
        (f"{GOOD} | 12-13 send a.3 | 14-15 take a.3{END}", "a.3 was accepted but never redelivered"),
        (f"{GOOD} | 12-13 send a.3 | 14-15 take a.3 | 16-17 done a.3 fail{END}", "never redelivered"),
        (f"{GOOD} | 12-13 take a.3{END}", "a.3 was delivered but never sent"),
        (f"{GOOD} | 12-13 take a.3 | 14-15 send a.3 | 46-47 take a.3 | 48-49 done a.3{END}", "never sent"),
        (f"{GOOD} | 12-13 send a.3 fail | 14-15 take a.3{END}", "a.3 was delivered although its send had failed"),
        (f"{GOOD} | 40-41 take a.2{END}", "a.2 was redelivered after it was acknowledged"),
        ("0-1 send a.1 | 2-3 take a.1 | 30-31 take a.1 | 32-33 done a.1" + END, ""),
        (
            "0-1 send a.1 | 2-3 take a.1 | 10-11 take a.1 | 32-33 done a.1" + END,
            "a.1 was held by two consumers at once",
        ),
        (
            "0-1 send a.1 | 2-3 take a.1 | 30-31 take a.1 | 32-33 done a.1 first" + END,
            "acknowledged by a consumer that no longer held it",
        ),
        ("0-1 send a.1 | 2-3 take a.1 | 30-31 take a.1 | 32-33 done a.1 first late" + END, ""),
        (
            "0-1 send a.1 | 2-3 send a.2 | 4-5 take a.2 | 6-7 take a.1 | 8-9 done a.1 | 8-9 done a.2" + END,
            "a.2 was delivered before a.1",
        ),
        (
            "0-1 send a.1 | 2-3 send a.2 | 4-5 take a.1 | 26-27 take a.2"
            " | 28-29 take a.1 | 30-31 done a.2 | 30-31 done a.1" + END,
            "a.2 was delivered before a.1 was acknowledged",
        ),
        ("0-1 send a.1+a.2 | 4-5 take a.1+a.2 | 6-7 done a.2 | 26-27 take a.1 | 28-29 done a.1" + END, ""),
        ("0-1 send a.1+a.2 | 4-5 take a.2+a.1 | 6-7 done a.2+a.1" + END, "a.2 was delivered before a.1"),
        (
            "0-1 send a.1+a.2+a.3 | 4-5 take a.1+a.3 | 6-7 done a.1+a.3 | 8-9 take a.2 | 10-11 done a.2" + END,
            "a.3 was delivered before a.2 was acknowledged",
        ),
        ("0-1 send a.1 | 2-3 send a.1 | 4-5 take a.1 | 6-7 done a.1 | 8-9 send a.1" + END, ""),
        (
            f"0-1 send a.1 | 2-3 take a.1 | 24-25 take a.1 | 46-47 take a.1"
            f" | 68-69 rescue a.1 | 70-71 done a.1{END}{NO_DEAD_LETTERS}",
            "",
        ),
        (
            f"0-1 send a.1 | 2-3 take a.1 | 24- take - | 46-47 take a.1"
            f" | 68-69 rescue a.1 | 70-71 done a.1{END}{NO_DEAD_LETTERS}",
            "",
        ),
        (
            f"0-1 send a.1 | 2-3 take a.1 | 46-47 take a.1 | 68-69 rescue a.1 | 70-71 done a.1{END}{NO_DEAD_LETTERS}",
            "a.1 became a dead letter after 2 deliveries",
        ),
        (
            f"0-1 send a.1 | 2-3 take a.1 | 22-23 take a.1 | 42-43 take a.1"
            f" | 62-63 take a.1 | 64-65 done a.1{END}{NO_DEAD_LETTERS}",
            "a.1 was delivered 4 times",
        ),
        ("0-1 send a.1 | 2-3 send b.2 | 4-5 take b.2 | 6-7 take a.1 | 8-9 done a.1 | 8-9 done b.2" + END, ""),
        ("0-1 send a.1 | 2-3 take a.1+a.1 | 4-5 done a.1" + END, "a.1 was delivered twice in one response"),
        ("0-1 send a.1 | 2-3 take a.1 loose | 4-5 take a.1 loose | 6-7 done a.1 | 8-9 done a.1 first late" + END, ""),
        ("0-1 send a.1 | 2-3 take a.1 loose | 4-5 done a.1 | 6-7 take a.1 loose" + END, ""),
        ("0-1 send a.1 | 2-3 take a.1 loose | 4- done a.1 | 6-7 take a.1 loose | 8-9 done a.1" + END, ""),
        (
            "0-1 send a.1 | 2-3 take a.1 loose | 4-5 done a.1 | 6-7 take a.1 loose | 8-9 done a.1" + END,
            "a.1 was redelivered after it was acknowledged",
        ),
        ("0-1 send a.1 | 2-3 take a.1 loose | 4-5 done a.1 late" + END, "a.1 was accepted but never delivered"),
        (
            "0-1 send a.1 | 2-3 send a.2 | 4-5 take a.2 loose | 6-7 done a.2 | 8-9 take a.1 loose | 9-9 done a.1" + END,
            "a.2 was delivered before a.1 was acknowledged",
        ),
        ("0-1 take a.1 loose" + END, "a.1 was delivered but never sent"),
    ],
)
def test_written_histories_get_the_expected_verdict(story, violation):
    check = check_delivery(parse_story(story), Path())
    assert check.result.verdict is (Verdict.VIOLATION if violation else Verdict.OK), check.violations
    assert len(check.violations) == bool(violation) and violation in "".join(check.violations)


def test_two_members_of_a_group_never_both_commit_an_item():
    """The first commit is still under way while the second member takes the item, as in an open transaction."""
    story = "0-1 send a.1 | 2-3 take a.1 loose | 4-20 done a.1 | 6-7 take a.1 loose | 8-9 done a.1"
    assert check_delivery(parse_story(story + END), Path()).violations == ["lane/1: a.1 was committed by two members"]


def test_an_item_that_one_member_gets_twice_is_not_blamed_on_two_members():
    story = "0-1 send a.1 | 2-3 take a.1+a.1 loose | 4-5 done a.1+a.1"
    (violation,) = check_delivery(parse_story(story + END), Path()).violations
    assert violation == "lane/1: a.1 was delivered twice in one response"


def test_items_of_a_batch_are_counted_and_checked_separately():
    """One of three acknowledged items had gone to another consumer, which acknowledges it too."""
    history = parse_story(
        "0-1 send a.1+b.2+c.3 | 2-3 take a.1+b.2+c.3 | 30-31 take c.3"
        f" | 32-33 done a.1+b.2+c.3 first late | 34-35 done c.3{END}"
    )
    history.operations[3].gone = "c.3"
    check = check_delivery(history, Path())
    assert check.result.verdict is Verdict.OK, check.violations
    assert (check.result.messages, check.result.acknowledged) == (3, 6)
    history.operations[3].gone = ""
    assert check_delivery(history, Path()).violations == [
        "lane/1: c.3 was acknowledged by a consumer that no longer held it"
    ]


@pytest.mark.long
def test_a_hundred_thousand_messages_are_checked_in_seconds():
    operations = []
    for number in range(20_000):
        names = " ".join(f"{number % 50}.{item}" for item in range(5 * number, 5 * number + 5))
        for offset, f in enumerate(("send", "take", "done")):
            step = 3 * number + offset
            operation = Operation(
                1, f, "lane/1", "ok", 2 * step, 2 * step + 1, 2 * step, 2 * step + 1, names, held=True, hidden_ms=20
            )
            operations.append(operation)
    end = Operation(1, "take", "lane/1", "ok", 10**6, 10**6 + 1, 10**6, 10**6 + 1, final=True)
    start = time.process_time()
    check = check_delivery(History(make_header(1, {}, {}), [*operations, end], [], 10**9), Path())
    assert check.result.verdict is Verdict.OK and check.result.messages == 100_000
    assert time.process_time() - start < 15


def test_an_undrained_lane_is_unknown_and_a_foreign_operation_is_rejected():
    assert check_delivery(parse_story("0-1 send a.1"), Path()).result.verdict is Verdict.UNKNOWN
    with pytest.raises(HistoryError, match="line 2: 'put' is not an operation of a delivery workload"):
        check_delivery(parse_story("0-1 put a.1"), Path())


async def test_a_batch_in_doubt_is_resent_until_it_is_accepted(tmp_path):
    """A failure after an unknown outcome must not end the retries, or the next batch counts as a duplicate."""
    sent, errors = [], [Code.DEADLINE_EXCEEDED, Code.NOT_LEADER]

    class FlakyChannel:
        async def open(self, lane):
            return LaneGuarantees(ordered=True)

        async def send(self, lane, items, *, deadline_s):
            sent.append(items)
            if errors:
                raise TenfoldError(errors.pop(0))
            workload.stop()

        async def receive(self, *args, **kwargs):
            return {}

    with Recorder(tmp_path / "history", make_header(1, {}, {})) as recorder:
        workload = DeliveryWorkload(
            WorkloadContext(recorder, [ClientSlot(None, start_task)], 1, 1, 1000.0),
            lambda client: FlakyChannel(),
            DeliveryOptions(producers=1),
        )
        await workload.open()
        await workload.run()
    assert len(sent) == 3 and sent[0] == sent[1] == sent[2]


@pytest.mark.parametrize(
    ("story", "proof"),
    [
        (f"{GOOD} | 40-41 take a.2{END}", [8, 10, 40]),
        (f"{GOOD} | 12-13 send a.3{END}", [12, 90]),
        ("0-1 send a.1 | 2-3 take a.1 | 10-11 take a.1 | 32-33 done a.1" + END, [2, 10]),
    ],
    ids=["redelivered", "lost", "two consumers"],
)
def test_a_violation_names_the_operations_that_prove_it(story, proof):
    (witness,) = check_delivery(parse_story(story), Path()).witnesses()
    assert [operation.invoked for operation in witness.operations] == proof


@pytest.mark.parametrize(
    ("story", "guarantee"),
    [
        (f"{GOOD} | 12-13 send a.3", "durable"),
        (f"{GOOD} | 40-41 take a.2", "not-repeated"),
        ("0-1 send a.1 | 2-3 take a.1 | 10-11 take a.1 | 32-33 done a.1", "exclusive"),
        ("0-1 send a.1 | 2-3 send a.2 | 4-5 take a.2+a.1 | 6-7 done a.2+a.1", "ordered"),
    ],
)
def test_a_violation_of_delivery_names_only_its_own_guarantee(story, guarantee):
    check = check_delivery(parse_story(story + END), Path("history"))
    assert [row.name for row in check.guarantees if row.result == "violated"] == [guarantee]


def test_a_missing_message_is_unverified_if_the_final_reads_were_cut_short_and_otherwise_lost():
    history = parse_story(f"{GOOD} | 12-13 send a.3{END} | 92-93 take - final fail")
    assert check_delivery(history, Path("history")).result.acknowledged_lost == 1
    history.operations[-1].error = DRAIN_ABANDONED
    result = check_delivery(history, Path("history")).result
    assert (result.verdict, result.acknowledged_lost, result.acknowledged_unverified) == (Verdict.UNKNOWN, 0, 1)


@pytest.mark.parametrize("epoch", [3, 4])
def test_a_redelivery_names_a_rebalance_only_if_the_partition_has_moved(epoch):
    history = parse_story(f"0-1 send a.1 | 2-3 take a.1 | 4-5 done a.1 | 40-41 take a.1{END}")
    history.operations[1].result, history.operations[3].result = {"a.1": 3}, {"a.1": epoch}
    (violation,) = check_delivery(history, Path("history")).violations
    assert ("a rebalance of the group moved its partition between the epochs 3 and 4" in violation) == (epoch == 4)
