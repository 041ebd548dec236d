"""Topic configs, admin requests and the validation of input. The expected values follow Kafka's source."""

import asyncio
import base64
import struct
import time

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.formats.record_batches import HEADER, is_valid_batch, unpack
from tenfold.extensions.kafka.checks.kafka.protocol import encode_request, error_codes
from tenfold.extensions.kafka.protocols.kafka.configs import TOPIC_CONFIGS, Operation
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.proto.gen.stream_pb2 import StreamQuery
from tests.extensions.kafka.protocols.kafka_world import SECOND, Kafka, batch, kafka_world, pairs, with_header
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time

POLICY = "cleanup.policy"
RETENTION = "retention.ms"


@pytest.fixture
async def kafka():
    async with kafka_world() as kafka:
        yield kafka


async def native_settings(kafka, topic):
    (listed,) = await kafka.stream.list(topic)
    return listed.retention, listed.compacted


# -- configs -----------------------------------------------------------------------------------------------------------


async def test_each_config_is_kept_independently(kafka):
    await kafka.create("t", {POLICY: "compact,delete"})
    assert not await kafka.alter("t", RETENTION, "60000")
    for operation, operand, policy, native in (
        (Operation.SUBTRACT, "delete", "compact", (0, True)),
        (Operation.APPEND, "delete,compact", "compact,delete", (60, True)),
        (Operation.SET, "compact", "compact", (0, True)),
        (Operation.DELETE, None, "delete", (60, False)),
    ):
        assert not await kafka.alter("t", POLICY, operand, operation)
        configs = await kafka.configs("t")
        assert (configs[POLICY], configs[RETENTION], await native_settings(kafka, "t")) == (policy, "60000", native)


async def test_retention_also_deletes_the_newest_batch(kafka):
    """Kafka's topic configs describe `segment.ms` as what lets retention delete the data of an idle partition."""
    await kafka.create("t", {RETENTION: "60000"})
    assert not await kafka.alter("t", "segment.ms", "1000")
    await kafka.stream.produce("t", "secret")
    for seconds, values in (50, [b"secret"]), (12, []):
        await advance_time(seconds)
        assert [record.value async for record in kafka.stream.follow("t", idle=0.1)] == values


async def test_every_config_reads_back_and_survives_other_changes(kafka):
    defaults = {name: config.default for name, config in TOPIC_CONFIGS.items()}
    assert await kafka.configs("in") == defaults
    chosen = defaults | {"segment.bytes": "52428800", RETENTION: "0"}
    assert not (await kafka.create("t", chosen)).error_code
    assert not await kafka.error(ApiKey.CREATE_PARTITIONS, topics=[{"name": "t", "count": 2}])
    other_endpoint = Kafka(kafka.world, kafka.client, kafka.broker.node)
    await asyncio.gather(kafka.alter("t", "segment.ms", "7"), other_endpoint.alter("t", "flush.ms", "8"))
    other_endpoint.coordinator.close()
    assert await kafka.configs("t") == chosen | {"segment.ms": "7", "flush.ms": "8"}
    assert await native_settings(kafka, "t") == (0.001, False), "retention.ms=0 is not unlimited"
    replace = {"resource_type": 2, "resource_name": "t", "configs": pairs({"flush.ms": "9"})}
    assert not await kafka.error(ApiKey.ALTER_CONFIGS, resources=[replace])
    assert await kafka.configs("t") == defaults | {"flush.ms": "9"}


async def test_configs_show_what_the_native_client_and_older_releases_have_set(kafka):
    await kafka.stream.create("old", retention=5, compacted=True)
    await kafka.create("t", {POLICY: "compact", RETENTION: "1000", "segment.ms": "7"})
    await kafka.stream.change("t", retention=5)
    for topic in "old", "t":
        assert not await kafka.alter(topic, "flush.ms", "1")
        configs = await kafka.configs(topic)
        assert (configs[POLICY], configs[RETENTION]) == ("compact,delete", "5000")
    assert configs["segment.ms"] == "7"


async def test_configs_have_sources_synonyms_and_documentation(kafka):
    await kafka.alter("in", RETENTION, "-1")
    resource = {"resource_type": 2, "resource_name": "in", "configuration_keys": [RETENTION]}
    for include in False, True:
        response = await kafka.call(
            ApiKey.DESCRIBE_CONFIGS, resources=[resource], include_synonyms=include, include_documentation=include
        )
        (entry,) = response.results[0].configs
        assert (entry.config_source, bool(entry.documentation)) == (1, include)
        assert [synonym.source for synonym in entry.synonyms] == [1, 5] * include
    assert (await kafka.configs("1", resource_type=4))["message.max.bytes"] == "1048588"
    assert (
        await kafka.error(ApiKey.DESCRIBE_CONFIGS, resources=[{"resource_type": 8, "resource_name": "1"}])
        == ErrorCode.invalid_request
    )


async def test_a_broker_config_that_cannot_change_may_be_set_to_its_value(kafka):
    async def set_configs(configs):
        resource = {"resource_type": 4, "resource_name": "", "configs": pairs(configs)}
        return await kafka.error(ApiKey.INCREMENTAL_ALTER_CONFIGS, resources=[resource])

    assert not await set_configs({"compression.type": "producer", "log.message.timestamp.type": "CreateTime"})
    assert await set_configs({"compression.type": "lz4"}) == ErrorCode.invalid_config
    assert await kafka.configs("", resource_type=4) == {}


async def test_describe_configs_answers_version_0_which_kafka_4_has_removed(kafka):
    def string(text):
        return struct.pack(">h", len(text)) + text.encode()

    await kafka.alter("in", RETENTION, "5")
    topic_and_two_configs = b"\2" + string("in") + struct.pack(">i", 2)
    header = struct.pack(">hhi", ApiKey.DESCRIBE_CONFIGS, 0, 7) + string("client")
    request = header + struct.pack(">i", 1) + topic_and_two_configs + string(POLICY) + string(RETENTION)
    # The correlation id, the throttle time, one result, no error, and a null message.
    expected = struct.pack(">iiihh", 7, 0, 1, 0, -1) + topic_and_two_configs
    expected += string(POLICY) + string("delete") + b"\0\1\0"  # Not read-only, the default, and not sensitive.
    expected += string(RETENTION) + string("5") + b"\0\0\0"
    assert await kafka.server.respond(request, kafka.caller) == struct.pack(">i", len(expected)) + expected


async def test_the_cluster_id_is_a_uuid_in_base64(kafka):
    cluster_id = (await kafka.call(ApiKey.DESCRIBE_CLUSTER)).cluster_id
    assert base64.urlsafe_b64decode(cluster_id + "==") == kafka.broker.node.map.current.cluster_id


async def test_an_invalid_config_is_refused_by_name_and_changes_nothing(kafka):
    for name, value in (
        ("no.such.config", "1"),
        ("segment.bytes", "13"),
        ("segment.ms", "soon"),
        ("max.message.bytes", "2000000"),
        ("message.timestamp.type", "ArrivalTime"),
        ("min.cleanable.dirty.ratio", "1.5"),
        ("min.insync.replicas", "2"),
        ("compression.type", "lz4"),
        ("unclean.leader.election.enable", "true"),
        ("preallocate", "true"),
        ("file.delete.delay.ms", "0"),
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "1000"),
        (POLICY, "archive"),
        (RETENTION, None),
    ):
        result = await kafka.create("t", {POLICY: "compact", name: value})
        assert result.error_code == ErrorCode.invalid_config and name in result.error_message
    assert await kafka.stream.partition_count("t") is None
    assert await kafka.alter("in", RETENTION, "1", Operation.APPEND) == ErrorCode.invalid_config


# -- topics ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("validate_only", [False, True])
async def test_invalid_topics_and_partition_counts_are_refused(kafka, validate_only):
    await kafka.create("a.b", num_partitions=3)
    for name, fields, error in (
        ("a b", {}, ErrorCode.invalid_topic_exception),
        ("a_b", {}, ErrorCode.invalid_topic_exception),
        ("a.b", {}, ErrorCode.topic_already_exists),
        ("t", {"num_partitions": 0}, ErrorCode.invalid_partitions),
        ("t", {"replication_factor": 0}, ErrorCode.invalid_replication_factor),
        ("t", {"assignments": [{"broker_ids": [1]}]}, ErrorCode.invalid_replica_assignment),
    ):
        assert (await kafka.create(name, validate_only=validate_only, **fields)).error_code == error, (name, fields)
    twice = [{"name": "t", "num_partitions": 1, "replication_factor": 1}] * 2
    assert (
        await kafka.error(ApiKey.CREATE_TOPICS, topics=twice, validate_only=validate_only) == ErrorCode.invalid_request
    )
    for name, count, error in ("a.b", 1, 37), ("a.b", 3, 37), ("t", 2, 3):
        assert (
            await kafka.error(
                ApiKey.CREATE_PARTITIONS, topics=[{"name": name, "count": count}], validate_only=validate_only
            )
            == error
        )
    assert [topic[:2] for topic in await kafka.stream.list()] == [("a.b", 3), ("in", 1)]


async def test_an_admin_request_reports_its_timeout_and_still_completes(kafka, monkeypatch):
    proceed = asyncio.Event()
    drop = kafka.stream.drop

    async def slow_drop(topic):
        await proceed.wait()
        await drop(topic)

    monkeypatch.setattr(kafka.stream, "drop", slow_drop)
    assert await kafka.error(ApiKey.DELETE_TOPICS, 5, topic_names=["in"], timeout=SECOND) == ErrorCode.request_timed_out
    proceed.set()
    while await kafka.stream.partition_count("in"):
        await kafka.world.advance_time(0.01)


async def test_metadata_lists_all_topics_in_version_0_and_the_allowed_operations(kafka):
    assert [topic.name for topic in (await kafka.call(ApiKey.METADATA, 0, topics=[])).topics] == ["in"]
    assert not (await kafka.call(ApiKey.METADATA, 1, topics=[])).topics
    flags = {"include_topic_authorized_operations": True, "include_cluster_authorized_operations": True}
    response = await kafka.call(ApiKey.METADATA, 10, topics=None, **flags)
    assert (response.topics[0].topic_authorized_operations, response.cluster_authorized_operations) == (3576, 8096)


# -- records -----------------------------------------------------------------------------------------------------------


async def test_a_batch_is_checked_against_its_topic(kafka):
    await kafka.create("t", {POLICY: "compact", "max.message.bytes": "100", "message.timestamp.after.max.ms": "60000"})
    for records, error in (
        (batch(1, key=None), ErrorCode.invalid_record),
        (batch(1, key=None, codec=3, value=None), ErrorCode.invalid_record),
        (batch(1, value=bytes(100)), ErrorCode.message_too_large),
        (batch(1, int(time.time() + 3600) * 1000), ErrorCode.invalid_timestamp),
        (batch(1, producer=(7, 0, -1)), ErrorCode.invalid_record),
        (batch(1, producer=(7, 0, 0), transactional=True), ErrorCode.transactional_id_authorization_failed),
    ):
        assert await kafka.produce("t", records) == error, HEADER.unpack_from(records)
    assert await kafka.produce("in", batch(1, codec=4), version=6) == ErrorCode.unsupported_compression_type
    assert await kafka.produce("in", batch(1), partition=-1) == ErrorCode.unknown_topic_or_partition
    assert not await kafka.produce("t", batch(1))
    assert await kafka.list_offset("t", -1) == (1, -1)
    assert (
        await kafka.error(ApiKey.DELETE_RECORDS, topics=[{"name": "t", "partitions": [{"offset": 1}]}])
        == ErrorCode.policy_violation
    )


async def test_a_record_may_be_at_most_an_hour_ahead_by_default(kafka):
    now_ms = int(time.time()) * 1000
    assert await kafka.produce("in", batch(1, now_ms + 7_200_000)) == ErrorCode.invalid_timestamp
    assert not await kafka.produce("in", batch(1, now_ms + 1_800_000))


async def test_only_a_damaged_batch_gets_the_error_that_clients_retry(kafka):
    assert await kafka.produce("in", batch(1)[:-2] + b"x\0") == ErrorCode.corrupt_message
    for records in b"", batch(), batch(1)[:-1], batch(1) * 2, with_header(batch(1), base_offset=7):
        assert await kafka.produce("in", records) == ErrorCode.invalid_record


async def test_a_batch_without_its_highest_timestamp_is_found_by_time(kafka):
    assert not await kafka.produce("in", with_header(batch(1000, 5000), max_time_ms=-1))
    assert await kafka.list_offset("in", 3000) == (1, 5000)
    assert await kafka.produce("in", with_header(batch(1000, 2**50), max_time_ms=-1)) == ErrorCode.invalid_timestamp


async def test_produce_reports_the_start_offset_and_no_base_offset_for_an_error(kafka):
    await kafka.produce("in", batch(1, 1))
    await kafka.call(ApiKey.DELETE_RECORDS, topics=[{"name": "in", "partitions": [{"offset": 1}]}])
    data = [{"name": "in", "partition_data": [{"index": index, "records": batch(1)} for index in (0, 1)]}]
    (topic,) = (await kafka.call(ApiKey.PRODUCE, acks=-1, timeout=SECOND, topic_data=data)).responses
    assert [(row.base_offset, row.log_start_offset) for row in topic.partition_responses] == [(2, 1), (-1, -1)]


async def test_a_failed_produce_without_acks_closes_the_connection(kafka):
    for topic, response in ("in", b""), ("missing", None):
        data = [{"name": topic, "partition_data": [{"records": batch(1)}]}]
        frame = encode_request(ApiKey.PRODUCE, 8, {"acks": 0, "timeout": SECOND, "topic_data": data})
        assert await kafka.server.respond(frame, kafka.caller) == response


@pytest.mark.parametrize("batches", [[(1000, 5000, 3000), (4500, 4500)], [(1000,), (5000,), (3000,), (4500,), (4500,)]])
async def test_offsets_by_timestamp_ignore_deleted_records(kafka, batches):
    assert await kafka.list_offset("in", -3) == (-1, -1)
    for times in batches:
        assert not await kafka.produce("in", batch(*times))
    assert await kafka.list_offset("in", -3) == await kafka.list_offset("in", 4000) == (1, 5000)
    assert not await kafka.error(ApiKey.DELETE_RECORDS, topics=[{"name": "in", "partitions": [{"offset": 2}]}])
    assert await kafka.list_offset("in", -3) == await kafka.list_offset("in", 4000) == (3, 4500)
    assert await kafka.stream.resolve_offset("in", 0, 4.0) == 3
    assert await kafka.list_offset("in", 0) == (2, 3000)
    assert await kafka.list_offset("in", 4600) == (-1, -1)
    assert await kafka.list_offset("in", -3, 6) == await kafka.list_offset("in", -4, 7) == ErrorCode.unsupported_version
    assert [await kafka.list_offset("in", special) for special in (-4, -5, -6)] == [(2, -1), (-1, -1), (-1, -1)]


async def test_a_timestamp_search_with_read_committed_skips_open_transactions(kafka):
    producer = await kafka.begin("a")
    assert not await kafka.add_partition(producer)
    assert not await kafka.produce_as(producer)
    assert [await kafka.list_offset("in", 0, isolation_level=level) for level in (0, 1)] == [(0, 1000), (-1, -1)]


async def test_a_fetch_checks_its_session_and_leader_epoch(kafka):
    epoch = (await kafka.call(ApiKey.METADATA, topics=None)).topics[0].partitions[0].leader_epoch
    for sent, error in (epoch - 1, 74), (epoch, 0), (epoch + 1, 75):
        assert (
            await kafka.error(ApiKey.FETCH, topics=[{"topic": "in", "partitions": [{"current_leader_epoch": sent}]}])
            == error
        )
    assert await kafka.error(ApiKey.FETCH, session_id=5, session_epoch=1) == ErrorCode.fetch_session_id_not_found
    assert (await kafka.call(ApiKey.FETCH, session_id=5, session_epoch=0)).session_id == 0


async def test_a_transaction_adds_no_partition_if_one_is_missing(kafka):
    producer = {f"v3_and_below_{name}": value for name, value in (await kafka.begin("a")).items()}
    response = await kafka.call(
        ApiKey.ADD_PARTITIONS_TO_TXN, **producer, v3_and_below_topics=[{"name": "in", "partitions": [0, 1]}]
    )
    assert error_codes(response) == [ErrorCode.operation_not_attempted, ErrorCode.unknown_topic_or_partition]


# -- groups ------------------------------------------------------------------------------------------------------------


async def listed(kafka, **filters):
    return {
        group.group_id: (group.group_state, group.protocol_type)
        for group in (await kafka.call(ApiKey.LIST_GROUPS, **filters)).groups
    }


async def test_groups_are_listed_with_their_state_and_protocol_type(kafka):
    await kafka.join("live", protocol_type="connect")
    await kafka.commit(1)
    assert (
        await kafka.error(ApiKey.LEAVE_GROUP, group_id="never", members=[{"member_id": "m"}])
        == ErrorCode.unknown_member_id
    )
    assert await listed(kafka, types_filter=["Classic"]) == {"live": ("Stable", "connect"), "g": ("Empty", "")}
    assert [*await listed(kafka, states_filter=["EMPTY"])] == ["g"]
    assert not await listed(kafka, types_filter=["consumer"])
    (group,) = (await kafka.call(ApiKey.DESCRIBE_GROUPS, groups=["live"], include_authorized_operations=True)).groups
    assert (group.members[0].client_host, group.authorized_operations) == ("/127.0.0.9", 328)


async def test_a_group_whose_last_member_has_expired_stays_empty(kafka):
    member = await kafka.join()
    await kafka.world.advance_time(7)
    assert await listed(kafka) == {"g": ("Empty", "consumer")}
    assert await kafka.commit(1, member) == ErrorCode.unknown_member_id
    assert not await kafka.error(ApiKey.DELETE_GROUPS, groups_names=["g"])
    await kafka.world.advance_time(1)
    assert not await listed(kafka)


async def test_a_committed_offset_reads_back_with_all_its_fields(kafka):
    for offset, epoch in (5, 3), (-2, -1):
        assert not await kafka.commit(offset, committed_metadata="note", committed_leader_epoch=epoch)
        row = await kafka.committed()
        assert (row.committed_offset, row.committed_leader_epoch, row.metadata) == (offset, epoch, "note")
    await kafka.stream.drop("in")
    assert (await kafka.committed()).committed_offset == -1


async def test_invalid_commits_are_refused(kafka):
    assert await kafka.commit(1, topic="missing") == await kafka.commit(1, partition_index=1) == 3
    assert await kafka.commit(1, committed_metadata="x" * 4097) == ErrorCode.offset_metadata_too_large
    assert await kafka.commit(1, await kafka.join(sync=False)) == ErrorCode.rebalance_in_progress
    assert not await kafka.stream.offsets("g")


async def test_only_offsets_without_a_subscriber_can_be_deleted(kafka):
    topics = [{"name": name, "partitions": [{}]} for name in ("in", "t", "missing")]
    assert await kafka.error(ApiKey.OFFSET_DELETE, group_id="g", topics=topics) == ErrorCode.group_id_not_found
    await kafka.create("t")
    member = await kafka.join()
    assert not await kafka.commit(1, member) and not await kafka.commit(1, member, topic="t")
    assert error_codes(await kafka.call(ApiKey.OFFSET_DELETE, group_id="g", topics=topics)) == [0, 86, 0, 3]
    assert [row.topic for row in await kafka.stream.offsets("g")] == ["in"]


async def test_with_log_append_time_records_and_their_retry_get_one_time_from_the_broker():
    async with kafka_world() as kafka:
        await kafka.create("t", {"message.timestamp.type": "LogAppendTime", "message.timestamp.before.max.ms": "1"})
        data = [{"name": "t", "partition_data": [{"records": batch(5, 9, producer=(1, 0, 0))}]}]
        before_ms = kafka.broker.node.ports.clock.wall_ms()
        reported = []
        for _ in range(2):
            response = await kafka.call(ApiKey.PRODUCE, acks=-1, timeout=SECOND, topic_data=data)
            reported.append(response.responses[0].partition_responses[0].log_append_time)
            await kafka.world.advance_time(2)
        stored = (await kafka.stream._reader.query_partition(StreamQuery(topic="t", bytes_max=1000))).data
        first, second = unpack(stored)
        assert is_valid_batch(stored) and first.time_ms == second.time_ms >= before_ms
        assert reported[0] == reported[1] and int(reported[0].timestamp()) == first.time_ms // 1000
        assert await kafka.list_offset("t", 7) == (0, first.time_ms)
