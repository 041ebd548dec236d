"""Random faults depend only on the seed, reach the shortest program, and leave room for a retry."""

from dataclasses import replace
from itertools import islice, pairwise

import pytest

from tenfold.extensions.explorer.chaos_test import schedule
from tenfold.extensions.explorer.runtime.experiment import Fault
from tenfold.node.faults.table import FaultTable, Request

FAILING = [Fault("throttle"), Fault("error"), Fault("lose-reply")]
UPDATE = Request("dynamodb", "UpdateItem", ["views"], is_write=True)


async def faults_of(requested, seed, requests):
    """Return the kind of fault that a node's table gives each request, or None."""
    table = FaultTable("n1")
    for number, (entry, _) in enumerate(schedule.aim_at_requests(requested, seed)):
        table.add(replace(entry.to_rule(entry.target, 60), id=f"f{number}"))
    rules = [await table.choose(request) for request in requests]
    return [rule and rule.kind for rule in rules]


@pytest.mark.parametrize("seed", range(3))
async def test_several_kinds_together_let_a_third_attempt_through(seed):
    kinds = await faults_of(FAILING, seed, [UPDATE] * 1000)
    hit = [position for position, kind in enumerate(kinds) if kind]
    assert set(kinds[:50]) == {None, "throttle", "error", "lose-reply"}
    assert min(later - earlier for earlier, later in pairwise(hit[1:])) > schedule.SPARED_REQUESTS_MIN
    assert hit[-1] > 400, "a long program is still hit"


async def test_lost_replies_aim_at_the_first_write_of_each_operation_on_data():
    requests = [
        Request("dynamodb", "CreateTable", is_write=True),
        Request("dynamodb", "GetItem"),
        Request("sqs", "ReceiveMessage", is_write=True),
        UPDATE,
        Request("dynamodb", "PutItem", is_write=True),
        Request("redis", "INCR", is_write=True),
    ]
    kinds = await faults_of([Fault("lose-reply")], 1, requests)
    assert [kind is not None for kind in kinds] == [False, False, False, True, True, True]


def test_the_seed_decides_the_schedule():
    def plan(seed):
        node_faults = [Fault("kill"), Fault("partition")]
        return schedule.aim_at_requests(FAILING, seed), list(
            islice(schedule.node_fault_schedule(node_faults, seed), 10)
        )

    assert plan(1) == plan(1)
    assert all(first != second for first, second in zip(plan(1), plan(2), strict=True))


def test_every_kind_of_node_fault_comes_before_any_repeats():
    requests = [Fault("kill"), Fault("pause", "n2"), Fault("partition"), Fault("clock")]
    assert [fault.kind for fault in schedule.initial_node_faults(requests)] == ["clock", "partition", "kill"]
    first_turn = next(schedule.node_fault_schedule(requests, 1))
    assert (first_turn.gap_s, first_turn.fault.target) == (0, "n2")
