"""The `mongobank` workload tells contention from a failing server and from an abandoned transaction."""

from unittest.mock import MagicMock

import pytest
from pymongo import AsyncMongoClient
from pymongo.errors import OperationFailure

from tenfold.chaos.selftest.checkers.result import SERVICE_ERRORS
from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.mongodb.checks.mongodb.mongobank import workload
from tenfold.extensions.mongodb.engine import sessions
from tests.extensions.mongodb.protocols.mongo_world import TIMEOUT_S, MongoWorld


async def test_a_permanent_error_before_the_commit_counts_against_the_service(monkeypatch):
    client = MagicMock()
    client.start_session.side_effect = OperationFailure("internal error")
    monkeypatch.setattr(workload, "connect", lambda context: client)
    with pytest.raises(TenfoldError) as raised:
        await workload.MongoBank(MagicMock(seed=1, shards=1)).read(["account-0"], deadline_s=60)
    assert raised.value.definite and raised.value.code.name in SERVICE_ERRORS


@pytest.fixture
async def blocked_bank(monkeypatch):
    """A bank in which an idle transaction holds an account, and a transfer of that account."""
    monkeypatch.setattr(sessions, "BLOCKING_IDLE_S_MAX", TIMEOUT_S)
    with MongoWorld() as world:
        client = AsyncMongoClient("127.0.0.1", world.ports["n1"])
        monkeypatch.setattr(workload, "connect", lambda context: client)
        bank = workload.MongoBank(MagicMock(seed=1, shards=1))
        await bank.open(["account-0"], 100)
        async with client, client.start_session() as session:
            await session.start_transaction()
            await bank._collections["account-0"].update_one({}, {"$inc": {"balance": 1}}, session=session)
            yield (
                bank,
                lambda deadline_s: bank.transfer(("a", {"account-0": 1}), b"", stall=False, deadline_s=deadline_s),
            )


async def test_the_last_transfers_do_not_meet_an_abandoned_transaction(blocked_bank, monkeypatch):
    bank, transfer = blocked_bank
    monkeypatch.setattr(sessions, "BLOCKING_IDLE_S_MAX", -1)
    await bank.outwait_transactions(TIMEOUT_S)
    monkeypatch.setattr(sessions, "BLOCKING_IDLE_S_MAX", TIMEOUT_S)
    await transfer(TIMEOUT_S / 2)


async def test_a_transaction_that_the_server_never_ends_still_blocks_them(blocked_bank):
    bank, transfer = blocked_bank
    await bank.outwait_transactions(0.1)
    with pytest.raises(TenfoldError):
        await transfer(0.2)
