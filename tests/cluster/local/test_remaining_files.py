"""A drain, a removal or a change of the replication factor does not end while data may still depend on it."""

from unittest.mock import AsyncMock, Mock

from tenfold.cluster.blobs.report import BlobReport
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.remaining_files import DepartingFiles, MissingCopies, Remainder
from tenfold.proto.gen.node_pb2 import StatusReply
from tests.cluster.ring.map_helpers import new_map
from tests.refused import refused


def fixed_reporter(report):
    return Mock(latest=report, refresh=AsyncMock(return_value=report))


def departing_n3(status, **report_fields):
    """Return the files of n3, which replies with `status`, or not at all if that is None."""
    node_client = Mock(statuses=AsyncMock(return_value={"n3": status}))
    files = DepartingFiles(node_client, AsyncMock(), dict, "n3")
    files.reporter = fixed_reporter(BlobReport("n3", **report_fields))
    return files


async def test_allow_loss_does_not_remove_a_running_node_with_replicas():
    with refused(Code.MEMBER_BUSY, "holds 13 replicas; drain it first"):
        await departing_n3(StatusReply()).refuse_unsafe_removal(new_map(3), allow_loss=True)


async def test_allow_loss_does_not_end_the_drain_of_a_node_that_postgres_needs():
    files = departing_n3(StatusReply(behind=["postgres"]))
    assert await files.count(new_map(3), allow_loss=True) == Remainder(1, "n3 is still needed for postgres")
    with refused(Code.UNAVAILABLE, "stuck"):
        await files.give_up(TenfoldError(Code.UNAVAILABLE, "stuck"), allow_loss=True)


async def test_a_drain_waits_for_a_node_that_lists_files_although_its_status_was_late():
    assert (await departing_n3(None, files_on_node=2).count(new_map(3), allow_loss=True)).files == 2


async def test_a_drain_ends_if_the_node_was_removed_meanwhile():
    assert (
        await departing_n3(None, unreadable_shards=[1]).count(new_map(2, replicas=2), allow_loss=False) == Remainder()
    )


async def test_copies_count_as_missing_while_a_shard_cannot_be_read():
    copies = MissingCopies(Mock(), AsyncMock(), dict)
    copies.reporter = fixed_reporter(BlobReport(unreadable_shards=[4]))
    remainder = await copies.count()
    assert remainder.files and "4 cannot be read" in remainder.obstacle
