"""Ordinary tests of explored_app.py. test_pytest_explore.py copies both into a project."""

import os
import threading
import time
import unittest

import app
import psycopg
import pytest

RUNS = []


@pytest.fixture(scope="session")
def account():
    app.dynamodb.create_table(
        TableName="accounts",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    app.deposit()


def test_offline(account):
    RUNS.append("offline")


def test_deposit(account):
    app.deposit()
    assert app.dynamodb.get_item(**app.ACCOUNT)["Item"]["cents"] == {"N": "10"}


@pytest.mark.parametrize("name", ["a", "b"])
def test_rename(name, tenfold, monkeypatch):
    monkeypatch.setattr(time, "monotonic", lambda: 0)
    assert app.cache.incr("arranged") == 1
    app.rename(name)
    assert app.cache.get("name") == name.encode()
    assert RUNS.count("offline") <= 1


class TestCount:
    def test_weakly(self):
        assert not vars(self)
        self.is_used = True
        app.count()

    def test_exactly(self):
        app.count()
        assert app.cache.get("visits") == b"1"


class Unit(unittest.TestCase):
    def setUp(self):
        app.log("setup")

    def test_spared_setup(self):
        app.save()
        self.assertEqual(app.cache.llen("log"), 1)

    def test_subtest(self):
        with self.subTest("log"):
            app.log("body")
            self.assertEqual(app.cache.llen("log"), 2)


def test_status():
    status = app.post()
    assert status == 200


@pytest.mark.tenfold_explore(faults="lose-request")
def test_thread():
    thread = threading.Thread(target=app.save)
    thread.start()
    thread.join()
    assert app.cache.get("saved")


@pytest.mark.asyncio
async def test_async():
    assert await app.vote() == 1


def test_postgres():
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
        db.execute("CREATE TABLE orders (item int)")
        app.order()
        [_] = db.execute("SELECT * FROM orders")


@pytest.mark.tenfold_explore
def test_global_state():
    RUNS.append("global")
    app.rename("c")
    assert RUNS.count("global") <= 2


@pytest.mark.tenfold_explore(enabled=False)
def test_opted_out():
    assert app.cache.incr("visits") == 1


def test_own_faults(tenfold):
    with tenfold.faults.lose_reply("sqs"):
        tenfold.client.kv.put("key", "value")


def test_hang():
    app.lock()
