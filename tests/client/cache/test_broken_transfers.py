"""A large value whose transfer breaks off arrives whole or not at all, and its command runs at most once."""

import pytest

from tenfold import UnknownOutcome
from tenfold.client.cache.commands import piece_bytes
from tenfold.client.cache.single_call import SingleCall
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.engines.cache.native import transfers
from tenfold.proto.gen.cache_pb2 import CachePiece
from tests.client.cache.cache_world import IN_MEMORY
from tests.refused import refused

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def value(world):
    return bytes(piece_bytes(world.limits)) + b"second piece"


def fail_second_piece_once(monkeypatch, code):
    """Return a list that is empty once the failure has happened."""
    transfer = SingleCall._transfer
    failures = [TenfoldError(code)]

    async def transfer_or_fail(call, node, kind, piece):
        if piece.offset and failures:
            raise failures.pop()
        return await transfer(call, node, kind, piece)

    monkeypatch.setattr(SingleCall, "_transfer", transfer_or_fail)
    return failures


async def test_a_broken_upload_starts_again_because_its_command_has_not_run(ann, value, monkeypatch):
    monkeypatch.setattr(transfers, "HELD_BYTES_MAX", 1)  # The broken upload must not count against its retry.
    failures = fail_second_piece_once(monkeypatch, Code.UNKNOWN_OUTCOME)
    assert await ann.cache.run("RPUSH", "list", value, db=IN_MEMORY) == 1
    assert not failures
    assert await ann.cache.run("LPOP", "list", db=IN_MEMORY) == value


@pytest.mark.parametrize("cause", ["a broken download", "a full node"])
async def test_a_pop_whose_reply_is_lost_is_not_repeated(ann, value, monkeypatch, cause):
    await ann.cache.run("RPUSH", "list", value, "next", db=IN_MEMORY)
    if cause == "a full node":
        monkeypatch.setattr(transfers, "HELD_BYTES_MAX", 0)
    else:
        fail_second_piece_once(monkeypatch, Code.UNREACHABLE)
    with pytest.raises(UnknownOutcome):
        await ann.cache.run("LPOP", "list", db=IN_MEMORY)
    assert await ann.cache.run("LRANGE", "list", "0", "-1", db=IN_MEMORY) == [b"next"]


@pytest.mark.parametrize("offsets", [(0, 1, 1), (0, 2, 1), (0, 1), (1, 2)], ids=str)
async def test_a_node_refuses_an_upload_with_a_repeated_reordered_or_missing_piece(offsets):
    node = transfers.Transfers(piece_bytes=1)
    with refused(Code.UNREACHABLE, "broken off"):
        for offset in offsets:
            node.upload(1, CachePiece(offset=offset, total_bytes=3, data=b"x"))
        node.take_upload(1)
