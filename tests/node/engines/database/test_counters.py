"""A restored shard database continues above the numbers that its original may have issued."""

import pytest

from tenfold.node.engines.database.counters import advance_counters
from tenfold.node.engines.database.pages import AppliedPages, PageStore
from tenfold.node.engines.database.vfs import connect
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.storage.memory import MemoryState
from tenfold.node.storage.view import ShardState, StateBatch
from tenfold.proto.gen.txn_pb2 import TxnOp


@pytest.mark.parametrize("floors", [[5_000_000_000], [1000, 5_000_000_000]], ids=["no database", "existing database"])
def test_commit_and_outbox_numbers_continue_above_the_floor(floors):
    view = ShardState(MemoryState(), 1, StateBatch(), replica=1).view("txn")
    for floor in floors:
        advance_counters(view, Participant, floor, shard_ms=0, clock_ms=floor)
    applied = AppliedPages(view)
    database = Participant(connect(PageStore(applied)))
    database.enqueue_outbox(TxnOp())
    assert database.sql("SELECT number FROM outbox").fetchall() == [(floors[-1] + 1,)]
    assert applied.last_commit > floors[-1]
