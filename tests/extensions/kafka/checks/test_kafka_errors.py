"""A retriable error of a broker counts as a failed write, which must work after healing."""

import asyncio
from types import SimpleNamespace

import pytest
from kio.schema.errors import ErrorCode

from tenfold.chaos.selftest.sequences.dice import Conditions
from tenfold.chaos.selftest.sequences.replies import Failed
from tenfold.chaos.selftest.sequences.table import Side
from tenfold.extensions.kafka.checks.kafka import operations as kafka

pytestmark = pytest.mark.long


async def test_a_retriable_error_is_a_failure_that_is_rerun(monkeypatch):
    async def open_connection(host, port):
        reader = asyncio.StreamReader()
        reader.feed_data(bytes(kafka.LENGTH_BYTES))
        return reader, SimpleNamespace(write=len, close=lambda: None)

    monkeypatch.setattr(asyncio, "open_connection", open_connection)
    monkeypatch.setattr(kafka, "decode_response", lambda *_: None)
    monkeypatch.setattr(kafka, "error_codes", lambda _: [ErrorCode.request_timed_out])
    table = kafka.KafkaTopics(Side(None, False, Conditions(), {"KAFKA_BOOTSTRAP_SERVERS": "127.0.0.1:1"}), 1)
    with pytest.raises(Failed, match="request_timed_out"):
        await table.alter_config(kafka.CONFIGS[0])
