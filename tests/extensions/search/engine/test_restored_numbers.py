"""The sequence numbers of search indexes after a restore."""

from tenfold.node.engines.database.counters import advance_counters
from tenfold.node.engines.database.pages import AppliedPages, PageStore
from tenfold.node.engines.database.vfs import connect
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.storage.memory import MemoryState
from tenfold.node.storage.view import ShardState, StateBatch
from tests.node.backup import restored_cluster
from tests.node.backup.restored_cluster import LOST_COUNT, read_last_numbers

restored = restored_cluster.restored


async def test_the_numbers_of_search_indexes_are_not_issued_again(restored):
    assert read_last_numbers(restored)[1]["doc"] > LOST_COUNT


def test_search_sequence_numbers_jump_even_if_a_bulk_load_has_overtaken_the_floor():
    def last_number_after(*floors):
        view = ShardState(MemoryState(), 1, StateBatch(), replica=1).view("txn")
        for floor in floors:
            advance_counters(view, Participant, floor, shard_ms=0, clock_ms=floor)
        return connect(PageStore(AppliedPages(view))).execute("SELECT seq FROM sqlite_sequence WHERE name='doc'").get

    first, second = (last_number_after(10**12, floor) for floor in (10**9, 10**9 + 10**6))
    assert first != second and min(first, second) > last_number_after(10**12) + 10**6
