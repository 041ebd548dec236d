"""Named credentials and TLS on a real cluster, with the unchanged client of every protocol.

Each service has the resources `app-data` and `other-data`. The credentials have rights on the prefix `app-`.
"""

import json
import socket
import ssl
from base64 import urlsafe_b64decode, urlsafe_b64encode
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import cassandra
import elasticsearch
import neo4j
import psycopg
import pymongo
import pytest
import redis
import urllib3
from cassandra.cluster import NoHostAvailable
from confluent_kafka import Consumer, KafkaException
from confluent_kafka.admin import AdminClient, NewTopic
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError

from tenfold import Client, PermissionDenied, SyncClient, SyncLocalCluster, Unauthenticated
from tenfold.cluster.wire.secure import TokenDial
from tenfold.proto.gen.backup_pb2 import ResumeRequest
from tenfold.proto.gen.blob_pb2 import ListChunks
from tenfold.proto.gen.dump_pb2 import BrowseRequest, DumpReadRequest, DumpSettleRequest, FindDataRequest
from tenfold.proto.gen.explain_pb2 import InspectRequest
from tenfold.proto.gen.fault_pb2 import FaultRule
from tenfold.proto.gen.node_pb2 import CallRequest, DrainRequest
from tenfold.proto.gen.reset_pb2 import ResetRequest
from tenfold.proto.gen.trace_pb2 import ExpireRequest, LockWaitsRequest, WatchRequestsRequest
from tests.process.access_clients import TIMEOUT_S, Clients, aws_error
from tests.process.command import run_failing, run_json, run_text, tenfold, wait_until

GRANTED, OTHER = "app-data", "other-data"
ITEM = {"id": {"S": "1"}}
ARN = "arn:aws:sqs:us-east-1:000000000000:"


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=2, shards=2, tls=True) as cluster:
        yield cluster
        cluster.kill(*cluster.nodes)  # A graceful stop of Postgres would take seconds.


@pytest.fixture(scope="module")
def owner(cluster):
    with Clients(cluster, cluster.env()) as owner:
        native = owner.native
        for name in (GRANTED, OTHER):
            native.kv.put(name, name)
            native.queue.create(name)
            native.blob.create(name)
            native.blob.put(name, "key", b"x")
            native.items.create(name, partition="id")
            native.stream.create(name, partitions=1)
            owner.elastic.index(index=name, id="1", document={"name": name}, refresh=True)
        yield owner


def log_in(cluster, name, *grants):
    run_text(cluster.layout.root, "access", "create", name, *grants)
    return Clients(cluster, run_json(cluster.layout.root, "access", "env", name))


@pytest.fixture(scope="module")
def reader(cluster, owner):
    with log_in(cluster, "reader", "read:all:app-", "read:edge") as clients:
        yield clients


@pytest.fixture(scope="module")
def admin(cluster, owner):
    with log_in(cluster, "app", "admin:all:app-") as clients:
        yield clients


def test_the_native_client_can_use_every_service_within_its_prefix(admin):
    client = admin.native
    with client.kv.watch(prefix="app-") as watch, client.lock.hold("app-lock", ttl=60) as held:
        client.kv.put("app-key", "value", if_fence=held)
        assert next(iter(watch)).key == b"app-key"
    assert [entry.key for entry in client.kv.scan(prefix="app-")] == [b"app-data", b"app-key"]
    client.blob.create("app-new", encrypted=True)
    client.blob.put("app-new", "large", b"x" * 100_000)
    assert client.blob.get("app-new", "large") == b"x" * 100_000
    client.items.create("app-new", partition="id", indexes={"by-name": "name"})
    with client.transaction(token="once") as transaction:
        transaction.put("app-paid", "yes")
        transaction.table("app-new").put({"id": "1", "name": "ann"})
        transaction.send(GRANTED, "paid")
    assert client.items.table("app-new").get("1")["name"] == "ann"
    client.stream.produce(GRANTED, b"value")
    client.stream.create("app-events")
    client.stream.append("app-events", "ann", "opened")
    client.stream.drop("app-events")


def test_the_native_client_is_refused_writes_other_names_and_the_credentials(reader, admin):
    assert reader.native.kv.get(GRANTED).value == GRANTED.encode()
    refused = [
        lambda: reader.native.kv.put(GRANTED, "changed"),
        lambda: reader.native.lock.acquire(GRANTED, ttl=60),
        lambda: reader.native.queue.send(GRANTED, "message"),
        lambda: reader.native.blob.put(GRANTED, "key", b"x" * 100_000),
        lambda: reader.native.items.table(GRANTED).put({"id": "1"}),
        lambda: reader.native.stream.produce(GRANTED, b"value"),
        lambda: admin.native.kv.get(OTHER),
        lambda: list(admin.native.kv.scan()),
        lambda: admin.native.blob.get(OTHER, "key"),
        lambda: admin.native.items.table(OTHER).get("1"),
        lambda: admin.native.access.list(),
        lambda: admin.native.access.create("more", "admin:all"),
    ]
    for request in refused:
        with pytest.raises(PermissionDenied):
            request()


async def test_only_an_administrator_of_the_cluster_may_call_its_other_services(cluster, admin):
    address = cluster.addresses["n1"]
    requests = {
        ("Fault", "Add"): FaultRule(),
        ("Trace", "Expire"): ExpireRequest(),
        ("Trace", "LockWaits"): LockWaitsRequest(),
        ("Dump", "Settle"): DumpSettleRequest(),
        ("Dump", "Read"): DumpReadRequest(),
        ("Explain", "Time"): CallRequest(),
        ("Explain", "Inspect"): InspectRequest(),
        ("Dump", "Browse"): BrowseRequest(),
        ("Dump", "FindData"): FindDataRequest(),
        ("Reset", "Run"): ResetRequest(),
        ("Backup", "Resume"): ResumeRequest(),
        ("Node", "Drain"): DrainRequest(node="n9"),
        ("Chunk", "List"): ListChunks(),
    }
    restricted = TokenDial(admin.env["TENFOLD_TOKEN"])(address)
    for (service, method), request in requests.items():
        with pytest.raises(PermissionDenied):
            await restricted.call(service, method, request, timeout_s=TIMEOUT_S)
    with pytest.raises(PermissionDenied):
        await anext(restricted.replies("Trace", "Watch", WatchRequestsRequest()))
    with pytest.raises(PermissionDenied):
        await restricted.stream("Trace", "Gate").read()
    await restricted.close()
    async with Client(cluster.addresses) as owner:
        operator = TokenDial((await owner.access.create("operator", "admin:all")).token)(address)
    await operator.call("Chunk", "List", ListChunks(), timeout_s=TIMEOUT_S)
    await operator.close()


def test_s3(reader, admin):
    assert reader.s3.get_object(Bucket=GRANTED, Key="key")["Body"].read() == b"x"
    assert reader.fetch(reader.s3.generate_presigned_url("get_object", {"Bucket": GRANTED, "Key": "key"})) == 200
    assert reader.fetch(reader.s3.generate_presigned_url("get_object", {"Bucket": OTHER, "Key": "key"})) == 403
    admin.s3.put_object(Bucket=GRANTED, Key="new", Body=b"y")
    admin.s3.copy_object(Bucket=GRANTED, Key="copy", CopySource=f"{GRANTED}/key")
    notification = {"QueueConfigurations": [{"QueueArn": ARN + OTHER, "Events": ["s3:ObjectCreated:*"]}]}
    refused = [
        lambda: reader.s3.put_object(Bucket=GRANTED, Key="key", Body=b"y"),
        lambda: reader.s3.delete_objects(Bucket=GRANTED, Delete={"Objects": [{"Key": "key"}]}),
        lambda: admin.s3.list_buckets(),
        lambda: admin.s3.list_objects_v2(Bucket=OTHER),
        lambda: admin.s3.copy_object(Bucket=GRANTED, Key="copy", CopySource=f"{OTHER}/key"),
        lambda: admin.s3.put_bucket_notification_configuration(Bucket=GRANTED, NotificationConfiguration=notification),
    ]
    for request in refused:
        with aws_error("AccessDenied"):
            request()


def test_a_grant_on_a_folder_of_a_bucket_covers_listings_deletes_and_forms(cluster, owner):
    with log_in(cluster, "uploads", f"write:s3:{GRANTED}/in/") as uploads:
        s3 = uploads.s3
        s3.head_bucket(Bucket=GRANTED)
        with urllib3.PoolManager(ca_certs=uploads.env["AWS_CA_BUNDLE"]) as http:
            for key, status in (("in/file", 204), ("file", 403)):
                form = s3.generate_presigned_post(GRANTED, key)
                assert http.request("POST", form["url"], fields=form["fields"] | {"file": ("a", b"a")}).status == status
        assert s3.list_objects_v2(Bucket=GRANTED, Prefix="in/")["KeyCount"] == 1
        with aws_error("AccessDenied"):
            s3.list_objects_v2(Bucket=GRANTED)
        with aws_error("AccessDenied"):
            s3.delete_objects(Bucket=GRANTED, Delete={"Objects": [{"Key": "in/file"}, {"Key": "key"}]})
        assert s3.get_object(Bucket=GRANTED, Key="in/file")["Body"].read() == b"a"


def test_sqs(reader, admin):
    (url,) = reader.sqs.list_queues(QueueNamePrefix="app-")["QueueUrls"]
    assert url.startswith("https://")
    admin.sqs.send_message(QueueUrl=url, MessageBody="message")
    policy = json.dumps({"deadLetterTargetArn": ARN + OTHER, "maxReceiveCount": 1})
    refused = [
        lambda: reader.sqs.send_message(QueueUrl=url, MessageBody="message"),
        lambda: reader.sqs.receive_message(QueueUrl=url),
        lambda: admin.sqs.list_queues(),
        lambda: admin.sqs.send_message(QueueUrl=url.replace(GRANTED, OTHER), MessageBody="message"),
        lambda: admin.sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": policy}),
        lambda: admin.sqs.start_message_move_task(SourceArn=ARN + GRANTED, DestinationArn=ARN + OTHER),
    ]
    for request in refused:
        with aws_error("AccessDenied"):
            request()


def test_a_redrive_returns_messages_only_to_queues_within_the_grant(owner, admin):
    def make_dead_letter(source, dead):
        owner.sqs.create_queue(QueueName=dead)
        policy = json.dumps({"deadLetterTargetArn": ARN + dead, "maxReceiveCount": 1})
        url = owner.sqs.create_queue(QueueName=source, Attributes={"RedrivePolicy": policy})["QueueUrl"]
        before = depth(dead)
        owner.sqs.send_message(QueueUrl=url, MessageBody="m")
        wait_until(
            lambda: owner.sqs.receive_message(QueueUrl=url, VisibilityTimeout=0) and depth(dead) > before,
            "no dead letter",
        )
        return url

    def depth(queue):
        url = owner.sqs.get_queue_url(QueueName=queue)["QueueUrl"]
        return int(
            owner.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"][
                "ApproximateNumberOfMessages"
            ]
        )

    make_dead_letter("app-jobs", "app-dead")
    assert admin.native.queue.redrive("app-dead") == 1
    foreign = make_dead_letter("other-jobs", "app-dead")
    with pytest.raises(PermissionDenied, match="write on queue 'other-jobs'"):
        admin.native.queue.redrive("app-dead")
    source = {"SourceArn": ARN + "app-dead"}
    with aws_error("AccessDenied"):
        admin.sqs.start_message_move_task(**source)

    owner.sqs.set_queue_attributes(QueueUrl=foreign, Attributes={"RedrivePolicy": ""})
    handle = admin.sqs.start_message_move_task(**source)["TaskHandle"]
    wait_until(
        lambda: admin.sqs.list_message_move_tasks(**source)["Results"][0]["Status"] != "RUNNING", "it still runs"
    )
    assert (depth("app-dead"), depth("other-jobs")) == (1, 0)
    with aws_error("InvalidParameterValue"):  # It has the right, but the task has ended.
        admin.sqs.cancel_message_move_task(TaskHandle=handle)


def test_dynamodb(reader, admin):
    admin.dynamodb.put_item(TableName=GRANTED, Item=ITEM)
    assert reader.dynamodb.get_item(TableName=GRANTED, Key=ITEM)["Item"] == ITEM
    puts = [{"Put": {"TableName": table, "Item": ITEM}} for table in (GRANTED, OTHER)]
    other_arn = f"arn:aws:dynamodb:us-east-1:000000000000:table/{OTHER}"
    refused = [
        lambda: reader.dynamodb.put_item(TableName=GRANTED, Item=ITEM),
        lambda: admin.dynamodb.list_tables(),
        lambda: admin.dynamodb.list_tags_of_resource(ResourceArn=other_arn),
        lambda: admin.dynamodb.batch_get_item(RequestItems={table: {"Keys": [ITEM]} for table in (GRANTED, OTHER)}),
        lambda: admin.dynamodb.transact_write_items(TransactItems=puts),
    ]
    for request in refused:
        with aws_error("AccessDeniedException"):
            request()


def test_graphs(cluster, reader, admin):
    admin.graph.execute_query("CREATE ()", database_=GRANTED)
    assert len(reader.graph.execute_query("MATCH (n) RETURN n", database_=GRANTED).records) == 1
    for clients, graph in ((reader, GRANTED), (admin, OTHER)):
        with pytest.raises(neo4j.exceptions.Forbidden):
            clients.graph.execute_query("CREATE ()", database_=graph)
    with log_in(cluster, "graph-writer", "write:graph") as writer, writer.graph.session() as session:
        transaction = session.begin_transaction()
        transaction.run("CREATE ()").consume()
        run_text(cluster.layout.root, "access", "revoke", "graph-writer")
        with pytest.raises(neo4j.exceptions.DriverError):
            transaction.commit()
    assert [graph["name"] for graph in run_json(cluster.layout.root, "graph", "list")["graphs"]] == [GRANTED]


def test_zookeeper_over_tls(cluster):
    with log_in(cluster, "coordinator", "write:zookeeper:/app") as clients:
        env = clients.env
        options = {"auth_data": [("digest", env["ZOOKEEPER_AUTH"])], "use_ssl": True, "ca": env["TENFOLD_CA_FILE"]}
        client = KazooClient(env["ZOOKEEPER_HOSTS"], 60, **options)
        clients.callback(client.close)
        clients.callback(client.stop)
        client.start(60)
        assert client.Lock("/app/lock").acquire()
        with pytest.raises(NoAuthError):
            client.create("/other")


def test_mongodb(cluster, owner, reader, admin):
    for name in (GRANTED, OTHER):
        owner.mongodb[name].things.insert_many({"_id": number} for number in range(3))
    things = reader.mongodb[GRANTED].things
    assert len(list(things.find(batch_size=2))) == 3 and reader.mongodb.list_database_names() == [GRANTED]
    assert admin.mongodb[GRANTED].things.create_index("name") and admin.mongodb[OTHER].list_collection_names() == []
    cursor_id = owner.mongodb[GRANTED].command("find", "things", batchSize=1)["cursor"]["id"]
    join = {"$lookup": {"from": "secrets", "pipeline": [], "as": "stolen"}}
    owner.mongodb[GRANTED].command("collMod", "things", validator={"_id": {"$type": "int"}})
    owner.mongodb[GRANTED].create_collection("things_view", viewOn="secrets")
    with log_in(cluster, "writer-of-things", f"write:mongodb:{GRANTED}.things") as writer:
        database = writer.mongodb[GRANTED]
        with writer.mongodb.start_session() as session, session.start_transaction():
            assert database.things.delete_one({}, session=session).deleted_count == 1
        for request in (
            lambda: things.insert_one({}),
            lambda: things.database.command("getMore", cursor_id, collection="things"),
            lambda: admin.mongodb[OTHER].things.find_one(),
            lambda: admin.mongodb[OTHER].things.find().explain(),
            lambda: admin.mongodb.drop_database(OTHER),
            database.watch,
            reader.mongodb.watch,
            lambda: database.things.drop(),
            lambda: database.things.aggregate([{"$facet": {"joined": [join]}}]),
            lambda: database.things.aggregate([{"$unionWith": "secrets"}]),
            lambda: database.things_view.find_one(),
            lambda: database.secrets.aggregate([{"$out": "things"}]),
            lambda: things.aggregate([{"$merge": "things"}]),
            lambda: database.things.insert_one({}, bypass_document_validation=True),
            lambda: database.command("collMod", "things", validator={}),
            lambda: admin.mongodb.admin.command("renameCollection", f"{GRANTED}.things", to=f"{OTHER}.stolen"),
            lambda: admin.mongodb.admin.command("renameCollection", f"{OTHER}.things", to=f"{GRANTED}.stolen"),
        ):
            with pytest.raises(pymongo.errors.OperationFailure, match="Unauthorized"):
                request()
        run_text(cluster.layout.root, "access", "revoke", "writer-of-things")
        with pytest.raises(pymongo.errors.OperationFailure, match="Authentication failed"):
            database.things.find_one()


@pytest.mark.long
def test_cassandra(cluster, owner):
    owner.cassandra.execute("CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy'}")
    owner.cassandra.execute("CREATE TABLE shop.orders (id int PRIMARY KEY)")
    with log_in(cluster, "cql", "read:cassandra:shop.") as reader:
        assert reader.cassandra.execute("SELECT count(*) FROM shop.orders").one().count == 0
        with pytest.raises(cassandra.Unauthorized):
            reader.cassandra.execute("INSERT INTO shop.orders (id) VALUES (1)")
        with (
            Clients(cluster, reader.env | {"CASSANDRA_PASSWORD": "wrong"}) as stranger,
            pytest.raises(NoHostAvailable, match="password are incorrect"),
        ):
            stranger.cassandra.execute("SELECT * FROM shop.orders")
        run_text(cluster.layout.root, "access", "revoke", "cql")
        with pytest.raises((NoHostAvailable, cassandra.Unauthorized)):
            reader.cassandra.execute("SELECT * FROM shop.orders")


def test_kinesis(owner, reader, admin):
    record = {"PartitionKey": "key", "Data": b"kinesis"}
    start = {"ShardId": "shardId-000000000000", "ShardIteratorType": "LATEST"}
    iterator = reader.kinesis.get_shard_iterator(StreamName=GRANTED, **start)["ShardIterator"]
    admin.kinesis.put_record(StreamName=GRANTED, **record)
    assert reader.kinesis.get_records(ShardIterator=iterator)["Records"][0]["Data"] == b"kinesis"
    other_iterator = owner.kinesis.get_shard_iterator(StreamName=OTHER, **start)["ShardIterator"]
    granted_arn, other_arn = (f"arn:aws:kinesis:us-east-1:000000000000:stream/{name}" for name in (GRANTED, OTHER))
    refused = [
        lambda: reader.kinesis.put_record(StreamName=GRANTED, **record),
        lambda: reader.kinesis.delete_stream(StreamName=GRANTED),
        lambda: admin.kinesis.list_streams(),
        lambda: admin.kinesis.put_record(StreamARN=other_arn, **record),
        lambda: admin.kinesis.list_tags_for_resource(ResourceARN=other_arn),
        lambda: admin.kinesis.get_records(ShardIterator=other_iterator),
    ]
    for request in refused:
        with aws_error("AccessDeniedException"):
            request()
    with aws_error("InvalidArgumentException"):
        admin.kinesis.get_records(ShardIterator=other_iterator, StreamARN=granted_arn)


def test_only_a_client_without_http_1_gets_http_2_from_the_aws_port(owner):
    url = urlsplit(owner.env["AWS_ENDPOINT_URL"])
    for offered, expected in ((["h2", "http/1.1"], "http/1.1"), (["h2"], "h2")):
        context = ssl.create_default_context(cafile=owner.env["AWS_CA_BUNDLE"])
        context.set_alpn_protocols(offered)
        address = (url.hostname, url.port)
        with context.wrap_socket(socket.create_connection(address, TIMEOUT_S), server_hostname=url.hostname) as tls:
            assert tls.selected_alpn_protocol() == expected


@pytest.mark.parametrize(("variable", "protocol"), [("REDIS_URL", 2), ("REDIS_CACHE_URL", 3)])
def test_redis(owner, reader, admin, variable, protocol):
    owner.redis(variable).set(OTHER, "secret")
    reading, writing = (clients.redis(variable, protocol=protocol) for clients in (reader, admin))
    writing.set(GRANTED, "value")
    assert reading.get(GRANTED) == b"value" and list(reading.scan_iter("app-*")) == [GRANTED.encode()]
    refused = [
        (reading, "SET", GRANTED, "changed"),
        (reading, "PUBLISH", GRANTED, "message"),
        (writing, "MGET", GRANTED, OTHER),
        (writing, "COPY", OTHER, "app-copy"),
        (writing, "KEYS", "*"),
        (writing, "SCAN", 0, "MATCH", "app-*", "MATCH", "*"),
        (writing, "SORT", "app-list", "GET", "other-*"),
        (writing, "EVAL", f"return redis.call('GET', '{OTHER}')", 1, GRANTED),
        (writing, "PSUBSCRIBE", "app*"),
        (writing, "FLUSHDB"),
        (writing, "CLIENT", "KILL", "TYPE", "normal"),
    ]
    for client, *words in refused:
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.execute_command(*words)
    allowed, denied = writing.pipeline(transaction=False).get(GRANTED).get(OTHER).execute(raise_on_error=False)
    assert allowed == b"value" and isinstance(denied, redis.exceptions.NoPermissionError)
    with pytest.raises(redis.exceptions.NoPermissionError):
        writing.pipeline().set(GRANTED, "changed").delete(OTHER).execute()
    assert reading.get(GRANTED) == b"value"


def test_elasticsearch(owner, reader, admin):
    owner.elastic.indices.put_alias(index=OTHER, name="app-alias")
    hits = reader.elastic.search(index="*-data")["hits"]["hits"]
    assert [hit["_index"] for hit in hits] == [GRANTED]
    assert list(reader.elastic.indices.get_mapping()) == [GRANTED]
    operations = [line for index in ("app-logs", OTHER) for line in ({"index": {"_index": index}}, {"a": 1})]
    assert [item["index"]["status"] for item in admin.elastic.bulk(operations=operations)["items"]] == [201, 403]
    scroll_id = owner.elastic.search(index=OTHER, scroll="1m")["_scroll_id"]
    refused = [
        lambda: reader.elastic.index(index=GRANTED, document={}),
        lambda: reader.elastic.search(index=OTHER),
        lambda: reader.elastic.search(index="app-alias"),
        lambda: reader.elastic.scroll(scroll_id=scroll_id),
        lambda: admin.elastic.reindex(source={"index": OTHER}, dest={"index": "app-copy"}),
        lambda: admin.elastic.indices.put_alias(index=OTHER, name="app-other"),
        lambda: admin.elastic.indices.put_alias(index=GRANTED, name="other-alias"),
    ]
    for request in refused:
        with pytest.raises(elasticsearch.AuthorizationException):
            request()


def test_elasticsearch_aliases_of_others(owner, admin):
    owner.elastic.indices.create(index="app-old", aliases={"other-all": {}})
    admin.elastic.indices.delete(index="app-old")
    admin.elastic.indices.create(index="app-old")
    actions = [{"add": {"index": "app-old", "alias": alias}} for alias in ("app-first", "other-all")]
    with pytest.raises(elasticsearch.AuthorizationException):
        admin.elastic.indices.update_aliases(actions=actions)
    assert owner.elastic.indices.resolve_index(name="app-old")["indices"] == [
        {"name": "app-old", "attributes": ["open"]}
    ]


def test_elasticsearch_cursors_of_others(owner, admin):
    scroll = owner.elastic.search(index=OTHER, scroll="1m")["_scroll_id"]
    pit = owner.elastic.open_point_in_time(index=OTHER, keep_alive="1m")["id"]
    with pytest.raises(elasticsearch.AuthorizationException):
        admin.elastic.clear_scroll(scroll_id=scroll)
    with pytest.raises(elasticsearch.AuthorizationException):
        admin.elastic.close_point_in_time(id=pit)
    renamed = urlsafe_b64encode(urlsafe_b64decode(scroll).replace(OTHER.encode(), GRANTED.encode())).decode()
    with pytest.raises(elasticsearch.BadRequestError, match="altered"):
        admin.elastic.clear_scroll(scroll_id=renamed)
    assert owner.elastic.clear_scroll(scroll_id=scroll)["num_freed"] == 1


def test_a_source_needs_only_the_right_to_read(cluster, owner):
    with log_in(cluster, "copier", "read:all:other-", "write:all:app-") as copier:
        assert copier.elastic.reindex(source={"index": OTHER}, dest={"index": "app-copy"})["created"] == 1
        with pytest.raises(elasticsearch.AuthorizationException):
            copier.elastic.reindex(source={"index": GRANTED}, dest={"index": OTHER})
        check = {"TableName": OTHER, "Key": ITEM, "ConditionExpression": "attribute_not_exists(sold)"}
        copier.dynamodb.transact_write_items(
            TransactItems=[{"ConditionCheck": check}, {"Put": {"TableName": GRANTED, "Item": ITEM}}]
        )
        with aws_error("AccessDeniedException"):
            copier.dynamodb.transact_write_items(TransactItems=[{"Delete": check}])
        owner.redis("REDIS_URL").sadd("other-set", "a")
        database = copier.redis("REDIS_URL")
        assert database.copy("other-set", "app-set") and database.sunionstore("app-union", "other-set") == 1
        for words in ("COPY app-set other-new", "SUNIONSTORE other-new app-set", "SUNIONSTORE app-new third"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                database.execute_command(*words.split())
        database.delete("app-set", "app-union")


def test_kafka(reader, admin):
    assert admin.produce(GRANTED, **{"sasl.mechanism": "SCRAM-SHA-512", "enable.idempotence": True}) is None
    assert reader.produce(GRANTED, **{"sasl.mechanism": "SCRAM-SHA-256"}) == "TOPIC_AUTHORIZATION_FAILED"
    assert admin.produce(OTHER) == "TOPIC_AUTHORIZATION_FAILED"
    for mechanism in ("PLAIN", "SCRAM-SHA-256"):
        assert admin.produce(GRANTED, **{"sasl.mechanism": mechanism, "sasl.password": "wrong"}) == "_AUTHENTICATION"
    kafka_admin = AdminClient(reader.kafka)
    assert list(kafka_admin.list_topics(timeout=TIMEOUT_S).topics) == [GRANTED]
    with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
        kafka_admin.create_topics([NewTopic("app-new")])["app-new"].result(TIMEOUT_S)
    for group, error in (("app-group", None), ("other-group", "GROUP_AUTHORIZATION_FAILED")):
        consumer = Consumer(reader.kafka | {"group.id": group, "auto.offset.reset": "earliest"})
        consumer.subscribe([GRANTED])
        message = consumer.poll(TIMEOUT_S)
        consumer.close()
        assert (message.error() and message.error().name()) == error


def test_the_command_line_names_the_missing_right(admin, monkeypatch):
    for variable in ("TENFOLD_ADDRESS", "TENFOLD_TOKEN"):
        monkeypatch.setenv(variable, admin.env[variable])
    assert tenfold("kv", "get", GRANTED).stdout.startswith(GRANTED.encode())
    assert tenfold("status").returncode == 0
    assert b"PermissionDenied: Trace/" in tenfold("trace").stderr
    assert b"PermissionDenied: Fault/" in tenfold("fault", "latency", "n1", "--by", "1ms").stderr


def test_the_edge_shows_its_status_only_with_a_right_on_it(owner, reader, admin):
    assert [clients.edge_status() for clients in (owner, reader, admin)] == [200, 200, 403]


def test_a_revoked_credential_loses_its_connections_and_every_protocol(cluster, owner):
    with log_in(cluster, "leaver", "admin:all") as leaver:
        subscriber = leaver.redis().pubsub()
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
        assert leaver.native.access.list()
        with leaver.native.kv.watch(prefix="app-") as watch:
            run_text(cluster.layout.root, "access", "revoke", "leaver")
            owner.native.kv.put("app-later", "unseen")
            with pytest.raises((Unauthenticated, PermissionDenied)):
                next(iter(watch))
        with pytest.raises(redis.ConnectionError):
            subscriber.get_message(timeout=TIMEOUT_S)
        with pytest.raises((Unauthenticated, PermissionDenied)):
            leaver.native.kv.get(GRANTED)
        with pytest.raises(redis.AuthenticationError):
            leaver.redis().get(GRANTED)
        for request in (leaver.s3.list_buckets, leaver.sqs.list_queues, leaver.dynamodb.list_tables):
            with aws_error("InvalidAccessKeyId"):
                request()
        with pytest.raises(elasticsearch.AuthenticationException):
            leaver.elastic.search()
        assert leaver.produce(GRANTED) == "_AUTHENTICATION"
        assert leaver.edge_status() == 404


def test_the_commands_show_a_secret_only_when_asked_and_rotation_replaces_it(cluster, owner):
    root = cluster.layout.root
    created = run_json(root, "access", "create", "job", "write:sqs:app-", "read:kv")
    assert created["grants"] == ["write:queue:app-", "read:kv"]
    assert "there is a credential 'job'" in run_failing(root, "access", "create", "job", "read:kv")
    assert "is not a service" in run_failing(root, "access", "create", "typo", "read:keys", expect=64)
    assert "there is no credential" in run_failing(root, "access", "revoke", "typo")
    listing = run_text(root, "access", "list", "--json")
    assert '"job"' in listing and created["secret"] not in listing
    assert "DATABASE_URL" not in run_json(root, "access", "env", "job")
    assert not any(created["secret"].encode() in entry.value for entry in owner.native.kv.scan())

    rotated = run_json(root, "access", "rotate", "job")
    with SyncClient(cluster.addresses, token=rotated["token"]) as client:
        assert client.kv.get(GRANTED) is not None
    with pytest.raises(Unauthenticated), SyncClient(cluster.addresses, token=created["token"]):
        pass
    assert not any(rotated["secret"] in path.read_text() for path in root.glob("n*/node.log"))


@pytest.mark.long
def test_postgres_verifies_the_certificate_at_every_node_and_can_cancel(cluster, monkeypatch):
    env = cluster.env()
    monkeypatch.setenv("PGSSLROOTCERT", env["PGSSLROOTCERT"])
    assert env["DATABASE_URL"].endswith("sslmode=verify-full")
    for node in cluster.nodes:
        _, _, port = cluster.layout.read_run(node).endpoints["postgres"].rpartition(":")
        with psycopg.connect(env["DATABASE_URL"], port=port, autocommit=True) as connection:
            assert connection.pgconn.ssl_in_use
            assert len(connection.execute("SELECT repeat('x', 3000000)").fetchone()[0]) == 3_000_000
    with psycopg.connect(env["DATABASE_URL"]) as connection, ThreadPoolExecutor() as threads:
        sleep = threads.submit(connection.execute, "SELECT pg_sleep(300)")
        wait_until(lambda: connection.cancel() or sleep.done(), "the statement was not cancelled")
        assert isinstance(sleep.exception(), psycopg.errors.QueryCanceled)


@pytest.mark.long
def test_credentials_survive_a_reset_and_are_in_a_backup(tmp_path):
    with SyncLocalCluster(nodes=1, shards=1, protocols=["redis"]) as original:
        token = run_json(original.layout.root, "access", "create", "app", "write:kv:app/")["token"]
        original.reset()
        with SyncClient(original.addresses, token=token) as client:
            client.kv.put("app/key", "value")
        run_text(original.layout.root, "backup", tmp_path / "backup")
    run_text(tmp_path / "restored", "restore", tmp_path / "backup")
    with SyncLocalCluster(dir=tmp_path / "restored") as restored, SyncClient(restored.addresses, token=token) as client:
        assert client.kv.get("app/key").value == b"value"
        with pytest.raises(PermissionDenied):
            client.kv.get("key")
