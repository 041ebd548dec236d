"""These tests pass on SQLite, and must pass unchanged with --postgres."""

import asyncio

import apps
import pytest
from fastapi.testclient import TestClient
from sqlalchemy import Column, ForeignKey, Integer, MetaData, Table, create_engine, inspect, text

TABLE = apps.Counter.__table__


def fill(connection):
    connection.execute(text("PRAGMA busy_timeout = 100"))
    TABLE.create(connection)
    connection.execute(TABLE.insert().values(id=1, n=0, name="longer than declared"))


@pytest.fixture(scope="module")
def shared_engine():
    with apps.engine.begin() as connection:
        fill(connection)


def test_sqlmodel(shared_engine):
    assert TestClient(apps.api).post("/sqlmodel").status_code == 200


def test_async():
    async def prepare():
        async with apps.async_engine.begin() as connection:
            await connection.run_sync(fill)

    asyncio.run(prepare())
    assert TestClient(apps.api).post("/async").status_code == 200


@pytest.fixture
def flask_client(tmp_path):
    app = apps.create_flask_app(tmp_path / "test.db")
    with app.app_context(), apps.db.engine.begin() as connection:
        fill(connection)
    yield app.test_client()
    (tmp_path / "test.db").unlink()


def test_flask(flask_client):
    assert flask_client.post("/flask").status_code == 200


def test_only_engines_of_one_file_share_data_and_a_reader_blocks_no_drop():
    first, second, in_memory = map(create_engine, ("sqlite:///a.db", "sqlite:///./a.db", "sqlite://"))
    with first.begin() as connection:
        fill(connection)
    assert not inspect(in_memory).has_table("counter")
    with create_engine(second.url).connect() as reader:
        assert reader.scalar(apps.READ) == 0
        TABLE.drop(first)


def test_tables_that_refer_to_each_other_are_dropped():
    engine, metadata = create_engine("sqlite://"), MetaData()
    for name, other in ("ab", "ba"):
        Table(name, metadata, Column("id", Integer, primary_key=True), Column("other", ForeignKey(f"{other}.id")))
    metadata.create_all(engine)
    metadata.drop_all(engine)
    assert not inspect(engine).get_table_names()
