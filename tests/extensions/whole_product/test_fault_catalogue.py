"""The catalogue of faults names exactly what the extensions' protocols serve, and refuses anything else."""

import re
from unittest.mock import Mock

import botocore.session
import pytest
from elasticsearch import Elasticsearch
from kio.index import load_request_schema

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.targets import TARGETS, behaviours_of
from tenfold.cluster.protocols import CATALOGUES, SERVICE_NAMES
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


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        (Kind.ERROR, {"protocol": "dynamo"}, "protocol: 'dynamo' is unknown; did you mean dynamodb?"),
        (Kind.ERROR, {"protocol": "sqs", "op": "SendMesage"}, "did you mean SendMessage?"),
        (Kind.DUPLICATE, {"protocol": "kafka"}, "'kafka' has no duplicate fault; choose from sqs, s3, native"),
        (Kind.DUPLICATE, {"protocol": "sqs", "op": "SendMessage"}, "choose from ReceiveMessage"),
        (Kind.DUPLICATE, {"protocol": "sqs", "resource": "a.fifo"}, "'a.fifo' is a FIFO queue"),
        (Kind.STALE_READS, {"protocol": "s3", "amount_s": 1}, "'s3' has no stale-reads fault"),
        (Kind.STALE_READS, {"protocol": "elasticsearch", "amount_s": 1, "resource": "a"}, "all indexes together"),
        (Kind.LOSE_REPLY, {"protocol": "postgres", "op": "connect"}, "lose-reply does not affect postgres connect"),
    ],
)
def test_a_rule_that_could_never_hit_is_refused(kind, fields, message):
    with pytest.raises(InvalidArgument, match=re.escape(message)):
        Rule(kind, **fields)


def test_a_fault_of_native_item_requests_may_name_their_table():
    assert Rule(Kind.ERROR, protocol="native", op="items.put", resource="orders").resource == "orders"
