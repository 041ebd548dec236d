"""The journal of a durable database keeps a batch atomic, wherever its leader or a recovery is interrupted."""

import asyncio
from contextlib import suppress

import pytest

from tenfold.cluster.errors import Code
from tenfold.node.engines.cache.durable import journal as journal_module
from tenfold.node.engines.cache.durable.journal import Journal, LeadershipLost
from tenfold.node.engines.cache.durable.layout import RecordNames
from tests.node.cluster_world import ClusterWorld, first_replica

pytestmark = pytest.mark.virtual_time

NAMES = RecordNames(0)
BEFORE = {b"changed": b"old", b"deleted": b"old"}
BATCH = {b"changed": b"new", b"deleted": None, b"added": b"new"}
AFTER = {b"changed": b"new", b"added": b"new"}
ROWS = {b"row 1": b"1", b"row 2": b"2", b"row 3": b"3"}
ENTRIES_TO_COMMIT = 3
"""BATCH needs two staged parts and the commit mark, and as many entries again to apply and delete them."""


@pytest.fixture(autouse=True)
def small_entries(monkeypatch):
    monkeypatch.setattr(journal_module, "ENTRY_RECORDS", 2)
    monkeypatch.setattr(journal_module, "GARBAGE_RECORDS", 2)


async def open_journal(world, entries_max=None):
    """Return a journal on the leader, which fails once it has committed `entries_max` entries."""
    replica = first_replica(await world.wait_for_leader())
    journal = Journal(replica, replica.core.term, NAMES)
    append, indexes = journal._append, []

    async def append_or_fail(writes):
        if len(indexes) == entries_max:
            raise LeadershipLost
        indexes.append(await append(writes))
        return indexes[-1]

    journal._append = append_or_fail
    return journal


def records(journal):
    return dict(journal.view.scan(b"", b"\xff"))


async def restart_and_recover(world, entries_max=None):
    await world.restart("n1")
    journal = await open_journal(world, entries_max)
    await journal.recover()
    return journal


@pytest.mark.parametrize("entries", range(1, 2 * ENTRIES_TO_COMMIT))
async def test_a_batch_takes_effect_exactly_if_its_mark_was_committed(entries):
    async with ClusterWorld(nodes=1) as world:
        await (await open_journal(world)).commit({}, BEFORE)
        with pytest.raises(LeadershipLost):
            await (await open_journal(world, entries)).commit({}, BATCH)
        with suppress(LeadershipLost):  # The first recovery handles only one part.
            await restart_and_recover(world, entries_max=2)
        assert records(await restart_and_recover(world)) == (AFTER if entries >= ENTRIES_TO_COMMIT else BEFORE)


@pytest.mark.parametrize(("entries", "expected"), [(2, ROWS), (3, ROWS | AFTER)])
async def test_all_rows_are_stored_before_the_records_that_refer_to_them(entries, expected):
    async with ClusterWorld(nodes=1) as world:
        with suppress(LeadershipLost):
            await (await open_journal(world, entries)).commit(ROWS, AFTER)
        assert records(await restart_and_recover(world)) == expected


async def test_the_next_leader_finishes_collecting_garbage_in_small_rounds():
    markers = {NAMES.garbage + prefix: b"" for prefix in (b"row", b"unused 1", b"unused 2", b"unused 3")}
    async with ClusterWorld(nodes=1) as world:
        journal = await open_journal(world)
        await journal.commit(ROWS, markers | AFTER)
        assert await journal.collect_garbage()
        journal = await restart_and_recover(world)
        assert records(journal) == {b"row 3": b"3"} | markers | AFTER
        assert [await journal.collect_garbage() for _ in range(4)] == [True, True, True, False]
        assert records(journal) == AFTER


async def test_an_entry_that_an_overloaded_shard_refuses_is_proposed_again(monkeypatch):
    refusals = ["too many writes"] * 2
    async with ClusterWorld(nodes=1) as world:
        journal = await open_journal(world)
        proposals = first_replica(world.leader(1)).proposals
        monkeypatch.setattr(
            type(proposals), "refusal", lambda self, _: self is proposals and refusals and refusals.pop()
        )
        await journal.commit({}, AFTER)
        assert records(journal) == AFTER and not refusals


async def test_an_entry_that_fails_in_the_log_is_not_proposed_again(monkeypatch):
    proposed = []

    def fail_in_the_log(proposal):
        proposed.append(proposal)
        proposal.index = 7
        proposal.fail(Code.UNAVAILABLE)

    async with ClusterWorld(nodes=1) as world:
        journal = await open_journal(world)
        monkeypatch.setattr(first_replica(world.leader(1)), "propose", fail_in_the_log)
        with pytest.raises(LeadershipLost):
            await asyncio.wait_for(journal.commit({}, AFTER), 1)
        assert len(proposed) == 1


async def test_a_leader_without_a_majority_reports_no_commit():
    async with ClusterWorld() as world:
        journal = await open_journal(world)
        world.partition(world.leader(1).config.node)
        with pytest.raises(LeadershipLost):
            await journal.commit({}, AFTER)
        assert records(journal) == {}


async def test_the_journal_of_an_earlier_term_writes_nothing_although_its_node_leads():
    async with ClusterWorld(nodes=1) as world:
        replica = first_replica(await world.wait_for_leader())
        journal = Journal(replica, replica.core.term - 1, NAMES)
        with pytest.raises(LeadershipLost):
            await journal.commit({}, AFTER)
        assert records(journal) == {}
