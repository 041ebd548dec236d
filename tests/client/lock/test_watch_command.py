"""When `tenfold lock watch` calls the lock of a dead holder free, another client can take it."""

import asyncio
import json

import pytest

from tenfold import LockOptions
from tenfold.client.cli.commands.lock.changes import print_changes


@pytest.fixture
async def dead_holder(client):
    held = await client.lock.acquire("job", ttl=1, how=LockOptions(owner="ann", delay_ms=3000))
    held.abandon()
    return f"{held.token}\tann"


async def test_a_lock_is_called_free_only_after_its_delay(dead_holder, other, capsys):
    await print_changes(other, "job", 2, json_wanted=False)
    await other.lock.acquire("job")
    stdout, stderr = capsys.readouterr()
    assert stdout.splitlines() == [dead_holder, "free"]
    assert "lease expired\nno one can take the lock for " in stderr and stderr.endswith("its lock-delay ended\n")


async def test_a_lock_that_a_waiter_gets_after_its_delay_is_never_called_free(dead_holder, other, third, capsys):
    waiter = third.lock.acquire("job", wait=60, owner="bob")
    _, held = await asyncio.gather(print_changes(other, "job", 2, json_wanted=False), waiter)
    assert capsys.readouterr().out.splitlines() == [dead_holder, f"{held.token}\tbob"]


async def test_json_reports_the_expiry_at_once_with_the_delay(dead_holder, other, capsys):
    await print_changes(other, "job", 2, json_wanted=True)
    _, expiry = map(json.loads, capsys.readouterr().out.splitlines())
    assert (expiry["holder"], expiry["cause"]) == (None, "expired") and 2000 < expiry["delay_remaining_ms"] <= 3000
