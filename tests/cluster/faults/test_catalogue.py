"""The catalogue of endpoint faults names exactly what the protocols serve, and refuses anything else."""

import re
from pathlib import Path
from unittest.mock import Mock

import botocore.session
import pytest
from elasticsearch import Elasticsearch
from kio.index import load_request_schema

from tenfold.cluster import extensions
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.extensions import Part
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.targets import TARGETS, behaviours_of
from tenfold.cluster.protocols import CATALOGUES, SERVICE_NAMES
from tenfold.cluster.service_specs import SERVICE_SPECS
from tenfold.extensions.dynamodb.protocols.dynamodb.shapes import SHAPES as DYNAMODB_SHAPES
from tenfold.extensions.elasticsearch.protocols.elasticsearch.endpoint import ElasticsearchEndpoint
from tenfold.extensions.elasticsearch.protocols.elasticsearch.faults import operation_name
from tenfold.extensions.graph.engine.cypher import classification
from tenfold.extensions.kafka.protocols.kafka.endpoint import build_apis
from tenfold.extensions.kafka.protocols.kafka.faults import OPERATION_NAMES as KAFKA_NAMES
from tenfold.extensions.kinesis.protocols.kinesis.shapes import SHAPES as KINESIS_SHAPES
from tenfold.extensions.memcached.protocols.memcached.parser import LINE_PARSERS, STORAGE_COMMANDS
from tenfold.extensions.mongodb.protocols.mongodb.command import WRITING_AGGREGATE
from tenfold.extensions.mongodb.protocols.mongodb.server import HANDLERS as MONGODB_HANDLERS
from tenfold.extensions.s3.protocols.s3.operations import OPERATIONS as S3_OPERATIONS
from tenfold.extensions.sns.protocols.sns.shapes import SHAPES as SNS_SHAPES
from tenfold.extensions.sqs.protocols.sqs.shapes import SHAPES as SQS_SHAPES
from tenfold.node.engines.cache.commands.table import PUBLIC
from tenfold.node.protocols.redis.dispatch import CONNECTION_COMMANDS
from tenfold.node.protocols.typed_grpc import rights as typed_rights
from tenfold.node.services import operation_names

REDIS_COMMANDS_WITHOUT_FAULTS = """AUTH CACHE CLIENT COMMAND CONFIG DISCARD HELLO INFO MONITOR MULTI PSUBSCRIBE PUBSUB
    PUNSUBSCRIBE QUIT RESET ROLE SELECT SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE UNWATCH"""


def test_every_protocol_is_a_target_and_its_special_faults_name_its_operations():
    names = (*SERVICE_NAMES, "native", "aws-fallback")
    assert set(TARGETS) == {Rule(Kind.ERROR, protocol=name).protocol for name in names}
    for protocol, target in TARGETS.items():
        for behaviour in behaviours_of(protocol):
            assert set() < set(behaviour.operations) <= set(target.operations)


def test_sqs_and_dynamodb_have_the_operations_that_they_dispatch():
    assert CATALOGUES["sqs"].operations.keys() == SQS_SHAPES.keys()
    assert CATALOGUES["sns"].operations.keys() == SNS_SHAPES.keys()
    assert CATALOGUES["kinesis"].operations.keys() == KINESIS_SHAPES.keys()
    assert CATALOGUES["dynamodb"].operations.keys() == DYNAMODB_SHAPES.keys()


def test_each_s3_operation_has_the_name_that_botocore_gives_its_request():
    model = botocore.session.get_session().get_service_model("s3")
    assert CATALOGUES["s3"].operations.keys() == {"PostObject", *(operation.name for operation in S3_OPERATIONS)}
    for operation in S3_OPERATIONS:
        http = model.operation_model(operation.name).http
        path, _, query = http["requestUri"].partition("?")
        assert http["method"] == operation.method
        assert ("{Key+}" in path) == (operation.target == "object")
        assert query.partition("=")[0] in ("", *operation.selectors), operation.name
        assert CATALOGUES["s3"].operations[operation.name].is_write == (operation.method not in ("GET", "HEAD"))


def test_kafka_has_its_apis_under_the_names_of_their_schemas():
    apis = build_apis(Mock(), Mock())
    assert CATALOGUES["kafka"].operations.keys() == {KAFKA_NAMES[key] for key in apis}
    for key, api in apis.items():
        assert load_request_schema(key, api.newest).__name__ == f"{KAFKA_NAMES[key]}Request"


def test_mongodb_has_every_command_that_touches_data():
    assert CATALOGUES["mongodb"].operations.keys() == {*MONGODB_HANDLERS, WRITING_AGGREGATE}


def test_redis_has_every_command_that_does_not_manage_a_connection():
    served = {name.decode() for name in (*PUBLIC, *CONNECTION_COMMANDS)}
    assert CATALOGUES["redis"].operations.keys() == served - set(REDIS_COMMANDS_WITHOUT_FAULTS.split())
    for command in PUBLIC.values():
        assert CATALOGUES["redis"].operations[command.name].is_write == command.write


def test_each_elasticsearch_route_is_named_like_a_method_of_the_official_client():
    routes = ElasticsearchEndpoint(Mock(), Mock(), list, bool).routes
    names = {operation_name(route, method) for route in routes for method in route.methods.split()}
    assert CATALOGUES["elasticsearch"].operations.keys() == names
    client = Elasticsearch("http://127.0.0.1:1")  # It never connects.
    for name in names:
        namespace, _, method = name.rpartition(".")
        assert hasattr(getattr(client, namespace) if namespace else client, method), name


def test_memcached_has_every_command_but_quit():
    assert CATALOGUES["memcached"].operations.keys() == {
        name.decode() for name in (*LINE_PARSERS, *STORAGE_COMMANDS)
    } - {"quit"}


def test_graphs_have_every_kind_of_statement_and_the_commit():
    assert CATALOGUES["graph"].operations.keys() == {*classification.Operation, "commit"}


def test_the_native_protocol_has_the_operations_that_the_node_names():
    files = [Path(operation_names.__file__), *extensions.having(Part.ENGINE, "operation_names.py").values()]
    source = "".join(file.read_text() for file in files)
    named = set(re.findall(rf'"((?:{"|".join(SERVICE_SPECS)})\.\w+)"', source))
    named |= {action.operation for action in typed_rights.ACTIONS.values()}
    named |= {name for spec in SERVICE_SPECS.values() if spec.has_default_names for name in spec.writes + spec.reads}
    assert CATALOGUES["native"].operations.keys() == named | set(operation_names.KV_NAMES.values())


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        (Kind.ERROR, {"protocol": "dynamo"}, "protocol: 'dynamo' is unknown; did you mean dynamodb?"),
        (Kind.ERROR, {"protocol": "sqs", "op": "SendMesage"}, "did you mean SendMessage?"),
        (Kind.ERROR, {"protocol": "native", "op": "increment"}, "did you mean kv.increment?"),
        (Kind.ERROR, {"protocol": "redis", "op": "AUTH"}, "op: 'AUTH' is not an operation of redis that can fail"),
        (Kind.DUPLICATE, {"protocol": "kafka"}, "'kafka' has no duplicate fault; choose from sqs, s3, native"),
        (Kind.DUPLICATE, {"protocol": "sqs", "op": "SendMessage"}, "choose from ReceiveMessage"),
        (Kind.DUPLICATE, {"protocol": "sqs", "resource": "a.fifo"}, "'a.fifo' is a FIFO queue"),
        (Kind.STALE_READS, {"protocol": "s3", "amount_s": 1}, "'s3' has no stale-reads fault"),
        (Kind.STALE_READS, {"protocol": "elasticsearch", "amount_s": 1, "resource": "a"}, "all indexes together"),
        (Kind.LOSE_REPLY, {"protocol": "postgres", "op": "connect"}, "lose-reply does not affect postgres connect"),
        (Kind.ERROR, {"protocol": "redis", "op": "GET", "writes_only": True}, "GET affects only reads"),
    ],
)
def test_a_rule_that_could_never_hit_is_refused(kind, fields, message):
    with pytest.raises(InvalidArgument, match=re.escape(message)):
        Rule(kind, **fields)


def test_a_fault_of_native_item_requests_may_name_their_table():
    assert Rule(Kind.ERROR, protocol="native", op="items.put", resource="orders").resource == "orders"
