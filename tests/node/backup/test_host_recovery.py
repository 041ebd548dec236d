"""When a host may be recovered, and that an interrupted recovery can be repeated. The peers are stand-ins."""

import itertools
import shutil
from functools import partial

import msgspec
import pytest

from tenfold import Code
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.security import succession
from tenfold.cluster.security.certificates import create_authority
from tenfold.cluster.security.host_directory import HostDirectory, Secrets, TrustFiles
from tenfold.node.backup.file_format import Manifest, ShardHeading, read_backup, write_backup
from tenfold.node.backup.host_recovery import recover_host
from tenfold.node.backup.host_survey import read_node_config
from tenfold.node.backup.restore import NodeBuilder
from tenfold.node.backup.survey_view import host_survey_document, host_survey_text
from tenfold.node.backup.survivors import open_stopped_node
from tenfold.node.config import MemberConfig, NodeConfig, TlsConfig
from tenfold.node.security.sealing import seal
from tenfold.node.storage.snapshot import PAIR
from tenfold.proto.gen.node_pb2 import StatusReply
from tests.node.backup.interruptions import interrupted
from tests.refused import refused

pytestmark = pytest.mark.long

MEMBERS = [MemberConfig(f"n{number}", f"host{number}.invalid:1") for number in range(1, 6)]
CONFIG = NodeConfig(1, "00" * 16, "n1", MEMBERS[0].address, 1, 5, MEMBERS, tls=TlsConfig())
MANIFEST = Manifest(1, CONFIG.cluster_id, 1, 5, [""], None, 0, None)
KEY, VALUE = b"test/key", b"a value that survives"


def ignore_progress(*_):
    pass


recover = partial(recover_host, report=ignore_progress, is_confirmed=True)


@pytest.fixture(autouse=True)
def answer(monkeypatch):
    """Makes a node answer at the address of a host. All other addresses are silent."""
    statuses, maps = {}, {}

    def answer(node, host, shard_map=None, replicas=()):
        statuses[f"host{host}.invalid:1"] = StatusReply(node=node, replicas=replicas)
        maps[f"host{host}.invalid:1"] = shard_map or CONFIG.first_map()

    async def reply(replies, address, _timeout_s):
        return replies.get(address)

    async def keep_status(_address, status):
        return status

    monkeypatch.setattr(NodeClient, "status", staticmethod(partial(reply, statuses)))
    monkeypatch.setattr(NodeClient, "add_digests", staticmethod(keep_status))
    monkeypatch.setattr(NodeClient, "shard_map", staticmethod(partial(reply, maps)))
    return answer


@pytest.fixture(autouse=True)
def authorities(monkeypatch):
    """The CA that each address hands out."""
    by_address = {}

    async def fetch(address):
        return by_address[address].certificate if address in by_address else b""

    monkeypatch.setattr(succession, "fetch_unverified_authority", fetch)
    return by_address


@pytest.fixture
async def host(tmp_path):
    """The first of five hosts."""
    with write_backup(tmp_path / "backup", MANIFEST) as writer, writer.section(ShardHeading(1, 7, 2, 900)):
        writer.write(PAIR.pack(len(KEY), len(VALUE)) + KEY + VALUE)
    shard_map = CONFIG.first_map()
    del shard_map.members[1:]  # Only its own folder is built.
    with read_backup(tmp_path / "backup") as reader:
        await NodeBuilder(reader, shard_map, ignore_progress).build(Layout(tmp_path / "host"))
    (tmp_path / "host/n1/node.json").write_bytes(msgspec.json.encode(CONFIG))
    TrustFiles(tmp_path / "host/n1").create(create_authority(CONFIG.cluster_id), Secrets(1, "token", "secret"))
    return HostDirectory(tmp_path / "host")


def has_value(directory):
    path = directory.parent / "check.backup"
    with (
        open_stopped_node(directory, read_node_config(directory).cluster, "n1") as node,
        write_backup(path, MANIFEST) as writer,
    ):
        node.copy_shard(1, writer)
    with read_backup(path) as reader:
        return VALUE in b"".join(next(reader.sections()).data)


async def test_a_majority_counts_even_at_addresses_that_the_survivor_has_missed(host, answer):
    newer = CONFIG.first_map()
    newer.epoch += 1
    newer.members[4].address = "host9.invalid:1"
    answer("n3", host=2, shard_map=newer)
    answer("n5", host=9)
    with refused(Code.CONDITION_FAILED, "a majority of the hosts answers"):
        await recover(host)
    assert read_node_config(host.node_directory) == CONFIG


async def test_the_preview_names_a_peer_with_more_data_and_counts_it_once(host, answer):
    for number in (2, 3):
        answer("n2", host=number, replicas=[{"shard": 1, "last_index": 2**60, "voters": [1, 2, 3, 4, 5]}])
    survey, _ = await recover(host, is_confirmed=False)
    document = host_survey_document(survey)
    assert (document["answering"], document["silent"]) == (["n2"], ["n3", "n4", "n5"])
    assert (document["shards"][0]["source"], document["shards"][0]["loss"]) == ("n1", "recent")
    assert "this host lacks, in these shards: 1." in host_survey_text(survey)
    assert read_node_config(host.node_directory) == CONFIG


def replica_with_digest(number, digest):
    """The status of a replica that has applied what the survivor has."""
    return {"shard": 1, "replica": number, "voters": [1, 2, 3, 4, 5], "service_digests": {"test": digest}}


@pytest.mark.parametrize(
    ("peers", "advice"),
    [((2, 3), "stop all of them and run this command on n2"), ((2,), None)],
    ids=["outvoted", "one against one"],
)
async def test_a_host_whose_copy_differs_from_its_peers_says_so(host, answer, peers, advice):
    with open_stopped_node(host.node_directory, CONFIG.cluster, "n1") as node:
        index, term = next(replica for replica in node.replicas() if replica.shard == 1).evidence.applied
    for number in peers:
        position = {"applied_index": index, "applied_term": term, "last_index": index, "last_term": term}
        answer(f"n{number}", host=number, replicas=[replica_with_digest(number, digest=5) | position])
    if advice:
        with refused(Code.CONDITION_FAILED, f"n2 and n3 against n1.*{advice}"):
            await recover(host)
        return
    survey, _ = await recover(host, is_confirmed=False)
    assert "(n1 against n2). Only the data of n1 is kept" in host_survey_text(survey)
    (disagreement,) = host_survey_document(survey)["disagreements"]
    assert (disagreement["sides"], disagreement["kept"]) == ([["n1"], ["n2"]], "n1")


async def test_a_rotation_that_the_survivor_has_missed_stays_in_force(host, answer):
    newer = CONFIG.first_map()
    newer.epoch += 1
    newer.secrets.CopyFrom(seal(Secrets(2, "rotated", "secret"), TrustFiles(host.node_directory).read_authority()))
    answer("n2", host=2, shard_map=newer)
    await recover(host)
    assert host.token().secret == "rotated"


async def test_a_second_survivor_is_refused_beside_the_successor_but_not_beside_a_stranger(host, authorities):
    own = TrustFiles(host.node_directory).read_authority()
    authorities[MEMBERS[1].address] = succession.create_successor(own, "11" * 16)
    preview = host_survey_text((await recover(host, is_confirmed=False)).survey)
    assert "--yes is refused" in preview and "No answer" not in preview
    with refused(Code.CONDITION_FAILED, "already been recovered, and runs at host2"):
        await recover(host)
    assert read_node_config(host.node_directory) == CONFIG
    authorities[MEMBERS[1].address] = succession.create_successor(create_authority("22" * 16), "11" * 16)
    assert (await recover(host)).previous_directory


@pytest.mark.parametrize("fault", ["kill", pytest.param("error", marks=pytest.mark.extended)])
async def test_a_recovery_that_is_interrupted_at_any_step_can_be_repeated(host, tmp_path, fault):
    for steps in itertools.count():
        copy = HostDirectory(shutil.copytree(host.root, tmp_path / str(steps)))
        with interrupted(steps, fault, ["rename", "replace", "rmdir"]) as run:
            await recover(copy)
        if copy.pending_path.exists():
            with refused(Code.INVALID_ARGUMENT, "a recovery was interrupted"):
                copy.exists()  # `serve --init` would otherwise create an empty cluster.
        else:
            assert copy.exists()
        _, previous = await recover(copy)
        assert read_node_config(previous / "n1") == CONFIG
        config = read_node_config(copy.node_directory)
        assert (config.members, config.replication_factor) == (MEMBERS[:1], 5) and config.cluster != CONFIG.cluster
        assert has_value(copy.node_directory) and has_value(previous / "n1")
        if not run.was_interrupted:
            break
    assert steps > 5
