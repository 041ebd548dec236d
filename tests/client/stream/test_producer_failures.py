"""A record that fails definitely is not stored, and one that may be stored never fails definitely."""

import asyncio
import random

import pytest

from tenfold.client.stream import producer
from tenfold.cluster.errors import Code, TenfoldError
from tests.client.core.outcomes import faults_in_sequence
from tests.client.fake_cluster import Fault
from tests.client.virtual_time import advance_time
from tests.refused import refused


async def stored_values(client):
    return [record.value for record in await client.stream.read("t", 0, 0)]


async def test_a_record_for_a_topic_that_another_client_has_dropped_fails_and_the_next_creates_it(cluster, client):
    await client.stream.produce("t", "old")
    async with cluster.client(random=random.Random(2)) as other:
        await other.stream.drop("t")
    with pytest.raises(TenfoldError, match="was dropped; the record was not stored"):
        await client.stream.produce("t", "refused")
    await client.stream.produce("t", "new")
    assert await stored_values(client) == [b"new"]


async def test_a_record_that_expires_in_flight_has_an_unknown_outcome_and_its_request_goes_on(cluster, client):
    await client.stream.produce("t", "first")
    cluster.faults = faults_in_sequence(Fault.HANG_AFTER)
    hasty = client.stream.produce("t", "hasty", deadline_s=0.2)
    patient = client.stream.produce("t", "patient", deadline_s=30)
    await advance_time(0.5)
    assert not hasty.exception().definite
    await patient
    assert await stored_values(client) == [b"first", b"hasty", b"patient"]


async def test_a_record_beyond_the_queue_limit_fails_and_the_earlier_ones_are_stored(client, monkeypatch):
    monkeypatch.setattr(producer, "BATCH_BYTES", 1)
    monkeypatch.setattr(producer, "QUEUED_BATCHES_MAX", 2)
    *accepted, excess = [client.stream.produce("t", value) for value in "abc"]
    with refused(Code.OVERLOADED):
        await asyncio.wait_for(excess, 1)
    await asyncio.gather(*accepted)
    assert await stored_values(client) == [b"a", b"b"]


async def test_a_record_in_flight_has_an_unknown_outcome_when_the_tasks_are_cancelled(cluster, client):
    await client.stream.produce("t", "first")
    cluster.faults = faults_in_sequence(Fault.HANG_AFTER)
    delivery = client.stream.produce("t", "in flight")
    await advance_time(0.1)
    await client._context.tasks.close()
    assert delivery.exception().code is Code.UNKNOWN_OUTCOME
