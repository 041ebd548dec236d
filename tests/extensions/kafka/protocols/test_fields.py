"""Every field of every advertised request version is honoured, refused by name, or declared to have no effect."""

from dataclasses import fields as dataclass_fields
from types import MappingProxyType
from unittest.mock import Mock

import pytest
from kio.index import load_request_schema
from kio.schema.errors import ErrorCode

from tenfold.extensions.kafka.checks.kafka.protocol import build_message
from tenfold.extensions.kafka.protocols.kafka import fields
from tenfold.extensions.kafka.protocols.kafka.endpoint import build_apis
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError
from tenfold.extensions.kafka.protocols.kafka.fields import DECLARATIONS, schema_fields
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey, nested_schemas
from tenfold.extensions.kafka.protocols.kafka.server import KafkaServer
from tests.extensions.kafka.protocols.kafka_world import SECOND, batch, kafka_world, offsets, pairs

pytestmark = pytest.mark.virtual_time

APIS = KafkaServer(build_apis(Mock(), Mock())).apis


def versions(key):
    return range(APIS[key].oldest, APIS[key].newest + 1)


def paths_of(key, version):
    return {path for path, _ in schema_fields(load_request_schema(key, version))}


def test_the_declarations_match_the_schemas_of_all_advertised_versions():
    assert DECLARATIONS.keys() == APIS.keys()
    for key, declaration in DECLARATIONS.items():
        assert declaration.paths() == set().union(*(paths_of(key, version) for version in versions(key))), key
        assert not set(declaration.honoured) & declaration.no_effect.keys(), key


def test_an_undeclared_field_is_refused_by_name():
    """InitProducerId 6 adds `enable2_pc`. This is what would happen if it were advertised without a declaration."""
    schema = load_request_schema(ApiKey.INIT_PRODUCER_ID, 6)
    fields.check(build_message(schema, {"transactional_id": "t"}))
    with pytest.raises(KafkaError, match=r"InitProducerIdRequest: enable2_pc must be unset"):
        fields.check(build_message(schema, {"transactional_id": "t", "enable2_pc": True}))


REFUSED = MappingProxyType(
    {
        (ApiKey.PRODUCE, "acks"): (2, ErrorCode.invalid_required_acks),
        (ApiKey.FETCH, "isolation_level"): (2, ErrorCode.invalid_request),
        (ApiKey.FETCH, "replica_id"): (1, ErrorCode.invalid_request),
        (ApiKey.LIST_OFFSETS, "isolation_level"): (2, ErrorCode.invalid_request),
        (ApiKey.FIND_COORDINATOR, "key_type"): (2, ErrorCode.invalid_request),
        (ApiKey.JOIN_GROUP, "session_timeout"): (SECOND / 10, ErrorCode.invalid_session_timeout),
        (ApiKey.JOIN_GROUP, "protocol_type"): ("", ErrorCode.inconsistent_group_protocol),
        (ApiKey.DESCRIBE_CLUSTER, "endpoint_type"): (2, ErrorCode.mismatched_endpoint_type),
        (ApiKey.INIT_PRODUCER_ID, "transactional_id"): ("", ErrorCode.invalid_request),
        (ApiKey.WRITE_TXN_MARKERS, "markers.transaction_result"): (True, ErrorCode.invalid_request),
    }
)


async def test_the_dispatch_refuses_each_restricted_field():
    assert REFUSED.keys() == {
        (key, path) for key, declaration in DECLARATIONS.items() for path in declaration.restricted
    }
    async with kafka_world() as kafka:
        for (key, path), (value, error) in REFUSED.items():
            request = await valid_request(kafka, key, path)
            rows, _, name = path.rpartition(".")
            (request[rows][0] if rows else request)[name] = value
            assert await kafka.error(key, **request) == error, path


async def valid_request(kafka, key, name):
    """Prepare the cluster, and return the fields of a request that takes its handler through all of its work."""
    request = {"group_id": name, "timeout": SECOND, "replica_id": -1, "key": name, "coordinator_keys": (name,)}
    resource = {"resource_type": 2, "resource_name": "in", "configs": pairs({"segment.ms": "5"})}
    if key in (ApiKey.OFFSET_COMMIT, ApiKey.HEARTBEAT, ApiKey.LEAVE_GROUP, ApiKey.SYNC_GROUP, ApiKey.TXN_OFFSET_COMMIT):
        member = await kafka.join(name, sync=key != ApiKey.SYNC_GROUP, group_instance_id="i")
        request |= member | {"generation_id_or_member_epoch": member["generation_id"], "members": [member]}
        request["assignments"] = [member]
    if key in (
        ApiKey.PRODUCE,
        ApiKey.INIT_PRODUCER_ID,
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ApiKey.ADD_OFFSETS_TO_TXN,
        ApiKey.END_TXN,
        ApiKey.TXN_OFFSET_COMMIT,
    ):
        producer = await kafka.begin(name, name)
        request |= producer | {f"v3_and_below_{field}": value for field, value in producer.items()}
    if key in (ApiKey.DELETE_TOPICS, ApiKey.CREATE_PARTITIONS):
        await kafka.create(name)
    if key in (ApiKey.DELETE_GROUPS, ApiKey.OFFSET_DELETE):
        await kafka.commit(1, {"group_id": name})
    if key == ApiKey.CONSUMER_GROUP_HEARTBEAT:
        request |= {"member_id": "m", "rebalance_timeout": SECOND, "subscribed_topic_names": ["in"]}
        await kafka.call(key, **request, topic_partitions=[])
    records = batch(1, producer=(request.get("producer_id", 1), 0, 0), transactional=True)
    partitions = {"topics": [{"name": "in", "topic": "in", "partitions": [{}], "partition_indexes": [0]}]}
    return request | {
        ApiKey.PRODUCE: {"acks": -1, "topic_data": [{"name": "in", "partition_data": [{"records": records}]}]},
        ApiKey.OFFSET_COMMIT: {"topics": offsets(1)},
        ApiKey.JOIN_GROUP: {
            "session_timeout": 6 * SECOND,
            "protocol_type": "consumer",
            "protocols": [{"name": "range"}],
        },
        ApiKey.CONSUMER_GROUP_DESCRIBE: {"group_ids": [name]},
        ApiKey.CONSUMER_GROUP_HEARTBEAT: {"member_epoch": 1, "topic_partitions": [{"partitions": [0]}]},
        ApiKey.DESCRIBE_GROUPS: {"groups": [name]},
        ApiKey.CREATE_TOPICS: {"topics": [resource | {"name": name, "num_partitions": 1, "replication_factor": 1}]},
        ApiKey.DELETE_TOPICS: {"topic_names": [name], "topics": [{"name": name}]},
        ApiKey.OFFSET_FETCH: partitions | {"groups": [partitions | {"group_id": name}]},
        ApiKey.INIT_PRODUCER_ID: {"transaction_timeout": SECOND},
        ApiKey.ADD_PARTITIONS_TO_TXN: {"v3_and_below_topics": [{"name": "in", "partitions": [0]}]},
        ApiKey.TXN_OFFSET_COMMIT: {"topics": offsets(1)},
        ApiKey.DESCRIBE_CONFIGS: {"resources": [resource]},
        ApiKey.ALTER_CONFIGS: {"resources": [resource]},
        ApiKey.CREATE_PARTITIONS: {"topics": [{"name": name, "count": 2}]},
        ApiKey.DESCRIBE_LOG_DIRS: {"topics": [{"topic": "in", "partitions": [0]}]},
        ApiKey.WRITE_TXN_MARKERS: {"markers": [partitions]},
        ApiKey.DELETE_GROUPS: {"groups_names": [name]},
        ApiKey.INCREMENTAL_ALTER_CONFIGS: {"resources": [resource]},
    }.get(key, partitions)


def traced(struct, reads, prefix=""):
    """Return a copy of a request that adds the path of every field that is read to `reads`."""
    schema = type(struct)
    values = {field.name: getattr(struct, field.name) for field in dataclass_fields(schema)}
    for name in nested_schemas(schema):
        values[name] = values[name] and tuple(traced(row, reads, f"{prefix}{name}.") for row in values[name])

    class Traced:
        __class__ = schema

        def __getattr__(self, name):
            if name not in values:
                return getattr(struct, name)
            reads.add(prefix + name)
            return values[name]

    return Traced()


@pytest.mark.parametrize("key", sorted(APIS.keys() - {ApiKey.API_VERSIONS}))
async def test_a_handler_reads_every_field_that_it_declares_as_honoured(key, monkeypatch):
    monkeypatch.setattr(fields, "check", lambda request: None)  # its reads do not count
    async with kafka_world() as kafka:
        for version in versions(key):
            request = build_message(load_request_schema(key, version), await valid_request(kafka, key, f"v{version}"))
            reads = set()
            outcome = await kafka.apis[key].handle(traced(request, reads), kafka.caller)
            assert not isinstance(outcome, KafkaError), (version, outcome)
            assert not (set(DECLARATIONS[key].honoured) & paths_of(key, version)) - reads, version
