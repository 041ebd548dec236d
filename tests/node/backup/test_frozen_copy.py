"""A backup has every file that its shards reference, or names the objects that it lacks. The nodes are stand-ins."""

import asyncio
from collections import Counter

import pytest

from tenfold import Code, TenfoldError
from tenfold.cluster.formats.chunks import BLOCK_BYTES, parse_fragment_name
from tenfold.cluster.local.master_keys import parse_ring
from tenfold.cluster.ports import ChannelBroken
from tenfold.node.backup.file_format import ChunkHeading, read_backup, write_backup
from tenfold.node.backup.freeze import FrozenCluster, FrozenShard
from tenfold.node.backup.frozen_copy import FIRST_ROUND_STALL_S, BackupProgress, FrozenCopy
from tenfold.proto.gen.backup_pb2 import FrozenReplica, ShardChunk
from tenfold.proto.gen.blob_pb2 import Block, Chunks
from tests.node.backup.sample import MANIFEST, ignore_progress, keys_of
from tests.refused import refused

pytestmark = pytest.mark.virtual_time

FOREVER_S = 1000


class FakeNode:
    """The channel to a node that has the shard, all replicated files, and the fragments with one number."""

    def __init__(self, sample, number):
        self._sample = sample
        fragments = {name: parse_fragment_name(name) for name in sample.blocks_by_file}
        self.files = {name for name, fragment in fragments.items() if not fragment or fragment.number == number}
        self.is_down = False
        self.damaged_block = None
        self.delays_s = Counter()
        self.calls = Counter()

    async def call(self, service, method, request, timeout_s):
        self.calls[method] += 1
        if self.is_down:
            raise ChannelBroken("connection refused")
        return Chunks(chunks=sorted(self.files))

    async def replies(self, service, method, request):
        self.calls[method] += 1
        if method == "ReadShard":
            yield ShardChunk(pairs=self._sample.pairs)
            await asyncio.sleep(self.delays_s[method])
            yield ShardChunk(last=True)
            return
        for number, block in enumerate(self._sample.blocks_by_file[request.chunk]):
            if number * BLOCK_BYTES >= request.offset:
                if request.chunk not in self.files or number == self.damaged_block:
                    raise TenfoldError(Code.UNAVAILABLE, "missing or damaged")
                yield Block(data=block)
                await asyncio.sleep(self.delays_s[method])


@pytest.fixture
def nodes(sample):
    return {f"n{number + 1}": FakeNode(sample, number) for number in range(3)}


@pytest.fixture
def back_up(sample, nodes, tmp_path):
    """Takes a backup, compares each of its files with the original, and returns the keys of the lost objects."""

    async def connect_members():
        return nodes

    async def back_up(report=ignore_progress, *, has_keys=True, allow_loss=False):
        frozen = FrozenCluster("id", {1: FrozenShard("n1", FrozenReplica())}, dict(nodes))
        master_keys = parse_ring(sample.master_keys) if has_keys else {}
        with write_backup(tmp_path / "backup", MANIFEST) as writer:
            copy = FrozenCopy(writer, BackupProgress(writer, report), tmp_path)
            lost = await copy.run(frozen, connect_members, master_keys, allow_loss=allow_loss)
        with read_backup(tmp_path / "backup") as reader:
            files = [(head.name, list(data)) for head, data in reader.sections() if isinstance(head, ChunkHeading)]
        assert sorted(files) == [(name, sample.blocks_by_file[name]) for name in sorted(copy.chunk_files)]
        return keys_of(lost)

    return back_up


def delete(nodes, files):
    for node in nodes.values():
        node.files.difference_update(files)


async def test_a_healthy_cluster_is_listed_once_and_each_file_is_read_once(sample, nodes, back_up):
    assert await back_up() == []
    calls = sum((node.calls for node in nodes.values()), Counter())
    assert calls == {"List": 3, "ReadShard": 1, "Read": len(sample.blocks_by_file)}


@pytest.mark.parametrize("key", ["copied", "overwritten", "split", "unfinished"])
async def test_an_object_without_enough_files_is_named(sample, nodes, back_up, key):
    delete(nodes, sample.files_by_key[key][:2])
    with refused(Code.UNAVAILABLE, f"1 object cannot be read: .*/{key}.*every node has answered"):
        await back_up()
    assert await back_up(allow_loss=True) == [key]


async def test_an_object_without_its_master_key_is_named(back_up):
    with refused(Code.CONDITION_FAILED, "need the master key .*vault/encrypted"):
        await back_up(has_keys=False)
    assert await back_up(has_keys=False, allow_loss=True) == ["encrypted"]


async def test_a_node_that_is_down_matters_only_if_an_object_needs_it(sample, nodes, back_up):
    nodes["n3"].is_down = True
    delete(nodes, sample.files_by_key["deleted"][:1])
    assert await back_up() == []
    delete(nodes, sample.files_by_key["split"][:1])
    with refused(Code.UNAVAILABLE, "coded/split; .* bring back n3;"):
        await back_up()


async def test_a_node_that_freezes_within_a_file_delays_only_that_file(nodes, back_up):
    nodes["n1"].delays_s["Read"] = FOREVER_S
    reports = []
    assert await back_up(lambda completed, total, text: reports.append(text)) == []
    assert nodes["n1"].calls["Read"] == 1
    assert any("n1 does not deliver" in text for text in reports)


async def test_a_slow_node_is_waited_for_if_it_is_needed(nodes, back_up):
    nodes["n3"].is_down = True
    nodes["n1"].delays_s["Read"] = FIRST_ROUND_STALL_S + 1
    assert await back_up() == []


async def test_a_needed_node_that_hangs_fails_the_backup(nodes, back_up):
    nodes["n3"].is_down = True
    nodes["n1"].delays_s["Read"] = FOREVER_S
    with refused(Code.UNAVAILABLE, "bring back n1, n3"):
        await back_up()


async def test_a_shard_that_stalls_is_named_even_if_losses_are_allowed(nodes, back_up):
    nodes["n1"].delays_s["ReadShard"] = FOREVER_S
    with refused(Code.UNAVAILABLE, "shard 1 from n1: .*sent nothing"):
        await back_up(allow_loss=True)


async def test_files_are_followed_to_a_node_that_joins_during_the_backup(sample, nodes, back_up):
    def move_all_files(completed, total, text):
        if completed == 2 and "n4" not in nodes:
            delete(nodes, sample.blocks_by_file)
            nodes["n4"] = FakeNode(sample, 0)
            nodes["n4"].files = set(sample.blocks_by_file)

    assert await back_up(move_all_files) == []
    assert nodes["n4"].calls["Read"]


async def test_a_file_is_pieced_together_from_damaged_copies(nodes, back_up):
    nodes["n1"].damaged_block = 0
    nodes["n2"].damaged_block = nodes["n3"].damaged_block = 2
    assert await back_up() == []
