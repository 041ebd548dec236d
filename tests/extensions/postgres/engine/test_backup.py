"""Restoring Postgres from a backup."""

import io
import tarfile

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.postgres.engine import backup as postgres
from tenfold.extensions.postgres.engine.election import majority


@pytest.mark.parametrize("copies", [2, 3, 4])
def test_the_first_postgres_election_needs_every_surviving_copy(copies):
    nodes = ["n1", "n2", "n3", "n4", "n5"]
    voters = postgres.choose_voters(nodes, copies)
    assert [voter for voter in voters if voter in nodes] == nodes[:copies]
    assert majority(voters) == copies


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
