"""aiokafka: two consumers copy records in transactions. Each record arrives once, although some transactions abort."""

import asyncio
import os
import ssl
from contextlib import AsyncExitStack
from itertools import chain, count

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

SOURCE = "source"
TARGET = "target"
FIRST = [b"first %d" % number for number in range(200)]
LAST = [b"last %d" % number for number in range(200)]
SERVERS = {"bootstrap_servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(",")}
if "KAFKA_SSL_CA_LOCATION" in os.environ:
    SERVERS |= {
        "security_protocol": os.environ["KAFKA_SECURITY_PROTOCOL"],
        "sasl_mechanism": os.environ["KAFKA_SASL_MECHANISM"],
        "sasl_plain_username": os.environ["KAFKA_SASL_USERNAME"],
        "sasl_plain_password": os.environ["KAFKA_SASL_PASSWORD"],
        "ssl_context": ssl.create_default_context(cafile=os.environ["KAFKA_SSL_CA_LOCATION"]),
    }
READ_COMMITTED = {"isolation_level": "read_committed", "auto_offset_reset": "earliest", "enable_auto_commit": False}


class Abort(Exception):
    """Raised inside a transaction to abort it."""


async def copy_records(consumer, producer):
    """Copy records until cancelled. Every third transaction is aborted and repeated."""
    for attempt in count(1):
        while not (batches := await consumer.getmany(timeout_ms=100, max_records=20)):
            pass
        try:
            async with producer.transaction():
                for record in chain.from_iterable(batches.values()):
                    await producer.send(TARGET, record.value)
                next_offsets = {partition: records[-1].offset + 1 for partition, records in batches.items()}
                await producer.send_offsets_to_transaction(next_offsets, SOURCE)
                if attempt % 3 == 0:
                    raise Abort
        except Abort:
            for partition, records in batches.items():
                consumer.seek(partition, records[0].offset)


async def produce_and_check(values, expected):
    """Produce `values`, and check that the target topic then holds exactly `expected`."""
    async with asyncio.timeout(50), AsyncExitStack() as stack:
        group = [AIOKafkaConsumer(SOURCE, **SERVERS, **READ_COMMITTED, group_id=SOURCE) for _ in range(2)]
        for consumer in group:
            await stack.enter_async_context(consumer)
        while not all(len(consumer.assignment()) == 2 for consumer in group):
            await asyncio.gather(*(consumer.getmany(timeout_ms=50) for consumer in group))
        workers = []
        for number, consumer in enumerate(group):
            await consumer.seek_to_committed()  # reread what it fetched while it waited for its partitions
            producer = AIOKafkaProducer(**SERVERS, transactional_id=f"worker {number}")
            await stack.enter_async_context(producer)
            workers.append(asyncio.create_task(copy_records(consumer, producer)))
        producer = await stack.enter_async_context(AIOKafkaProducer(**SERVERS, enable_idempotence=True))
        for sent in [await producer.send(SOURCE, value, key=value) for value in values]:
            await sent
        reader = await stack.enter_async_context(AIOKafkaConsumer(TARGET, **SERVERS, **READ_COMMITTED))
        seen = []
        while len(seen) < len(expected):
            assert not any(worker.done() for worker in workers), workers
            for records in (await reader.getmany(timeout_ms=100)).values():
                seen += [record.value for record in records]
        for worker in workers:
            worker.cancel()
        await asyncio.wait(workers)
        assert sorted(seen) == sorted(expected)


async def before():
    admin = AIOKafkaAdminClient(**SERVERS)
    await admin.start()
    await admin.create_topics([NewTopic(SOURCE, 4, 3), NewTopic(TARGET, 2, 3)])
    await admin.close()
    await produce_and_check(FIRST, FIRST)


async def after():
    await produce_and_check(LAST, FIRST + LAST)
