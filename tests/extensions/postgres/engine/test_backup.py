"""Copying Postgres into a backup, and restoring it."""

import io
import tarfile
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import msgspec
import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.postgres.engine import backup as postgres
from tenfold.extensions.postgres.engine.election import State, majority
from tenfold.proto.gen.cluster_pb2 import BaseBackupPiece, WalPosition


def election_keys(term, primary):
    if primary is None:
        return [None, None]
    state = State(term, primary, ["n1", "n2"], [], open=True, bootstrapped=True)
    return [SimpleNamespace(value=msgspec.json.encode(state)), SimpleNamespace(value=state.lease_value)]


async def copy_during_an_election(monkeypatch, primary_before, primary_after):
    async def replies(service, method, request):
        yield BaseBackupPiece(last=True)

    client, cluster = AsyncMock(), MagicMock()
    client.__aenter__.return_value = client
    client.__aexit__.return_value = False
    monkeypatch.setattr(postgres, "create_client", lambda cluster: client)
    cluster.dial.return_value = AsyncMock(replies=replies, call=AsyncMock(return_value=WalPosition(lsn=1)))
    client.kv.get_many.return_value = election_keys(1, primary_before)
    async with postgres.copy_from_primary(cluster, MagicMock(), lambda step: None) as note_instant:
        client.kv.get_many.return_value = election_keys(2, primary_after)
        if note_instant:
            await note_instant()


@pytest.mark.parametrize("primary", ["n1", None])
async def test_a_backup_fails_only_if_another_primary_may_have_commits_that_it_lacks(monkeypatch, primary):
    await copy_during_an_election(monkeypatch, primary, primary)
    with pytest.raises(TenfoldError, match="n2 became the Postgres primary"):
        await copy_during_an_election(monkeypatch, primary, "n2")


@pytest.mark.parametrize("copies", [2, 3, 4])
def test_the_first_postgres_election_needs_every_surviving_copy(copies):
    nodes = ["n1", "n2", "n3", "n4", "n5"]
    voters = postgres.choose_voters(nodes, copies)
    assert [voter for voter in voters if voter in nodes] == nodes[:copies]
    assert majority(voters) == copies


@pytest.mark.parametrize("names", [["data"], ["data", "wal"]], ids=["until 0.12.0", "with the WAL"])
def test_every_archive_of_a_section_is_unpacked(tmp_path, names):
    archives = [tarfile.TarInfo(name).tobuf() + bytes(2 * tarfile.BLOCKSIZE) for name in names]
    postgres.unpack(iter(archives), tmp_path)
    assert sorted(path.name for path in (tmp_path / "postgres" / "data").iterdir()) == names


@pytest.mark.parametrize(("name", "kind"), [("../escaped", tarfile.REGTYPE), ("link", tarfile.SYMTYPE)])
def test_a_postgres_archive_cannot_write_outside_its_data_directory(tmp_path, name, kind):
    content = io.BytesIO()
    with tarfile.open(mode="w", fileobj=content) as archive:
        member = tarfile.TarInfo(name)
        member.type = kind
        archive.addfile(member, io.BytesIO())
    with pytest.raises(TenfoldError, match="unsafe Postgres file"):
        postgres.unpack(iter([content.getvalue()]), tmp_path)
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["data", "postgres"]
