"""Endpoint faults on a real cluster, as unchanged clients of AWS, Redis, Elasticsearch, HTTP and Tenfold see them."""

import json
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import boto3
import elasticsearch
import neo4j
import pytest
import redis
from botocore.config import Config
from botocore.exceptions import ConnectionClosedError
from redis.backoff import NoBackoff
from redis.retry import Retry

from tenfold.client.sync import SyncClient
from tenfold.client.sync_cluster import SyncLocalCluster
from tenfold.cluster.errors import TenfoldError
from tests.process.endpoint_faults import HOUR, SLOW_S, aws_error, hit_requests, request_counts, seconds_for
from tests.waiting import eventually

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=3, shards=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def faults(cluster):
    return cluster.faults


@pytest.fixture(scope="module")
def native(cluster):
    with SyncClient.from_directory(cluster.layout.root, deadline_s=60) as client:
        yield client


@pytest.fixture(scope="module")
def aws(cluster):
    """Return a function that creates a boto3 client, which tries only once unless `attempts` says otherwise."""
    env = cluster.env()
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")

    def connect(service, attempts=1):
        config = Config(retries={"total_max_attempts": attempts})
        return session.client(service, endpoint_url=env["AWS_ENDPOINT_URL"], config=config)

    return connect


# -- DynamoDB ----------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def dynamodb(aws):
    client = aws("dynamodb")
    for table in ("counters", "others"):
        client.create_table(
            TableName=table,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in ("id", "colour")],
            GlobalSecondaryIndexes=[
                {
                    "IndexName": "by-colour",
                    "KeySchema": [{"AttributeName": "colour", "KeyType": "HASH"}],
                    "Projection": {"ProjectionType": "ALL"},
                }
            ],
            BillingMode="PAY_PER_REQUEST",
        )
    return client


def add_one(client, name, table="counters"):
    values = {":one": {"N": "1"}, ":colour": {"S": name}}
    update = "ADD n :one SET colour = :colour"
    key = {"id": {"S": name}}
    return client.update_item(TableName=table, Key=key, UpdateExpression=update, ExpressionAttributeValues=values)


def counter(client, name, table="counters", consistent=True):
    item = client.get_item(TableName=table, Key={"id": {"S": name}}, ConsistentRead=consistent).get("Item")
    return int(item["n"]["N"]) if item else 0


def test_dynamodb_rejects_only_the_chosen_requests_and_boto3_retries_them(faults, aws, dynamodb):
    with faults.throttle("dynamodb", op="updateitem", resource="count*") as fault:
        assert aws_error(lambda: add_one(dynamodb, "a")) == ("ProvisionedThroughputExceededException", 400)
        add_one(dynamodb, "a", table="others")
        assert counter(dynamodb, "a") == 0
    assert hit_requests(fault) == [("UpdateItem", "counters")]
    with faults.throttle("dynamodb", first=1), faults.error("dynamodb", first=1):
        assert add_one(aws("dynamodb", attempts=5), "a")["ResponseMetadata"]["RetryAttempts"] == 2
    assert counter(dynamodb, "a") == 1


def test_dynamodb_applies_the_retry_of_an_update_whose_reply_was_lost(faults, aws, dynamodb):
    with faults.lose_reply("dynamodb", op="UpdateItem", first=1):
        add_one(aws("dynamodb", attempts=5), "b")
    assert counter(dynamodb, "b") == 2


def test_dynamodb_applies_a_transaction_once_for_its_client_token(faults, aws, dynamodb):
    update = {"TableName": "counters", "Key": {"id": {"S": "c"}}, "UpdateExpression": "ADD n :one"}
    update["ExpressionAttributeValues"] = {":one": {"N": "1"}}
    with faults.lose_reply("dynamodb", resource="counters", first=1) as fault:
        aws("dynamodb", attempts=5).transact_write_items(TransactItems=[{"Update": update}])
    assert hit_requests(fault) == [("TransactWriteItems", "counters")]
    assert counter(dynamodb, "c") == 1


def test_only_the_eventually_consistent_reads_of_dynamodb_lag(faults, dynamodb):
    def numbers(items):
        return [int(item["n"]["N"]) for item in items if item["id"]["S"] in ("d", "new")]

    def eventual_reads():
        equals = {"ExpressionAttributeValues": {":d": {"S": "d"}}, "TableName": "counters"}
        batch = {"counters": {"Keys": [{"id": {"S": "d"}}, {"id": {"S": "new"}}]}}
        return [
            [counter(dynamodb, "d", consistent=False)],
            numbers(dynamodb.query(KeyConditionExpression="id = :d", **equals)["Items"]),
            numbers(dynamodb.query(KeyConditionExpression="colour = :d", IndexName="by-colour", **equals)["Items"]),
            numbers(dynamodb.scan(TableName="counters")["Items"]),
            numbers(dynamodb.batch_get_item(RequestItems=batch)["Responses"]["counters"]),
        ]

    add_one(dynamodb, "d")
    eventually(lambda: eventual_reads() == [[1]] * 5)
    with faults.stale_reads("dynamodb", by=HOUR, resource="counters"):
        add_one(dynamodb, "d")
        add_one(dynamodb, "new")
        add_one(dynamodb, "d", table="others")
        assert eventual_reads() == [[1]] * 5
        assert counter(dynamodb, "d") == 2
        assert sorted(numbers(dynamodb.scan(TableName="counters", ConsistentRead=True)["Items"])) == [1, 2]
        assert counter(dynamodb, "d", table="others", consistent=False) == 1
    assert counter(dynamodb, "d", consistent=False) == 2
    with faults.stale_reads("dynamodb", by=SLOW_S):
        started_at = time.monotonic()
        add_one(dynamodb, "d")
        eventually(lambda: counter(dynamodb, "d", consistent=False) == 3)
        assert time.monotonic() - started_at >= SLOW_S


# -- SQS and S3 --------------------------------------------------------------------------------------------------------


def drain(sqs, url):
    """Receive and delete until the queue is empty, and return the messages."""
    messages = []
    while batch := sqs.receive_message(QueueUrl=url, AttributeNames=["All"]).get("Messages"):
        sqs.delete_message(QueueUrl=url, ReceiptHandle=batch[0]["ReceiptHandle"])
        messages += batch
    return messages


def test_sqs_applies_the_retry_of_a_send_whose_reply_was_lost(faults, aws):
    sqs = aws("sqs", attempts=5)
    url = sqs.create_queue(QueueName="retried")["QueueUrl"]
    with faults.lose_reply("sqs", op="SendMessage", first=1):
        sqs.send_message(QueueUrl=url, MessageBody="twice")
    assert [message["Body"] for message in drain(sqs, url)] == ["twice", "twice"]


def test_a_standard_queue_delivers_a_message_twice_and_a_fifo_queue_never(faults, aws):
    sqs = aws("sqs")
    url = sqs.create_queue(QueueName="standard")["QueueUrl"]
    attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    fifo_url = sqs.create_queue(QueueName="strict.fifo", Attributes=attributes)["QueueUrl"]
    message_id = sqs.send_message(QueueUrl=url, MessageBody="m")["MessageId"]
    with faults.lose_reply("sqs", first=1):
        aws("sqs", attempts=5).send_message(QueueUrl=fifo_url, MessageBody="m", MessageGroupId="g")
    with faults.duplicate("sqs"):
        deliveries = [(m["MessageId"], m["Attributes"]["ApproximateReceiveCount"]) for m in drain(sqs, url)]
        assert deliveries == [(message_id, "1"), (message_id, "2")]
        assert len(drain(sqs, fifo_url)) == 1
    sqs.send_message(QueueUrl=url, MessageBody="m")
    assert len(drain(sqs, url)) == 1


def test_an_s3_rule_matches_keys_and_a_retried_conditional_put_fails(faults, aws):
    s3 = aws("s3")
    s3.create_bucket(Bucket="photos")

    def put(client, key, **conditions):
        return client.put_object(Bucket="photos", Key=key, Body=b"x" * 100_000, **conditions)

    with faults.throttle("s3", op="PutObject", resource="photos/raw/*") as fault:
        assert aws_error(lambda: put(s3, "raw/1")) == ("SlowDown", 503)
        put(s3, "small")
    assert [(hit.resource, hit.request) for hit in fault.hits()] == [("photos/raw/1", "")]  # The key appears once.
    with faults.lose_reply("s3", op="GetObject"), pytest.raises(ConnectionClosedError):
        s3.get_object(Bucket="photos", Key="small")
    with faults.lose_reply("s3", first=1):  # The retry finds the object that the first attempt has written.
        assert aws_error(lambda: put(aws("s3", attempts=5), "once", IfNoneMatch="*")) == ("PreconditionFailed", 412)
    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket="photos")["Contents"]] == ["once", "small"]


def test_s3_delivers_a_notification_twice(faults, aws):
    s3, sqs = aws("s3"), aws("sqs")
    url = sqs.create_queue(QueueName="events")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    for bucket in ("loud", "quiet"):
        s3.create_bucket(Bucket=bucket)
    rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    s3.put_bucket_notification_configuration(Bucket="loud", NotificationConfiguration=rules)
    with faults.duplicate("s3") as fault:
        s3.put_object(Bucket="quiet", Key="unreported", Body=b"")
        s3.put_object(Bucket="loud", Key="twice", Body=b"")
    s3.put_object(Bucket="loud", Key="once", Body=b"")
    objects = []

    def received_the_last():
        for message in drain(sqs, url):
            objects.extend(record["s3"]["object"] for record in json.loads(message["Body"]).get("Records", ()))
        return any(entry["key"] == "once" for entry in objects)

    eventually(received_the_last)
    assert [entry["key"] for entry in objects] == ["twice", "twice", "once"]
    assert objects[0] == objects[1]
    assert hit_requests(fault) == [("PutObject", "loud")]


# -- Redis -------------------------------------------------------------------------------------------------------------


@pytest.fixture(params=["REDIS_URL", "REDIS_CACHE_URL"])
def keys(cluster, request):
    with redis.Redis.from_url(cluster.env()[request.param], retry=Retry(NoBackoff(), 0), socket_timeout=60) as client:
        yield client


def test_redis_rejects_and_delays_commands_of_a_pipeline_in_order(faults, keys):
    with faults.throttle("redis", op="incrby", resource="hot:*"), faults.slow("redis", op="SET", by=SLOW_S):
        pipeline = keys.pipeline(transaction=False).set("n", 1).incr("n").incr("hot:1").incr("n").get("hot:1")
        replies = []
        assert seconds_for(lambda: replies.extend(pipeline.execute(raise_on_error=False))) >= SLOW_S
    assert "BUSY" in str(replies.pop(2))
    assert replies == [True, 2, 3, None]
    with faults.error("redis", first=1) as fault:
        with pytest.raises(redis.BusyLoadingError):
            keys.incr("n")
        assert keys.incr("n") == 4  # on a new connection
    assert hit_requests(fault) == [("INCRBY", "n")]


def test_redis_loses_the_reply_after_the_write_and_hits_a_transaction_as_a_whole(faults, keys):
    with faults.lose_reply("redis", resource="lost"):
        with pytest.raises(redis.ConnectionError):
            keys.incr("lost")
        with pytest.raises(redis.ConnectionError):
            keys.pipeline().incr("other").incr("lost").execute()
        with pytest.raises(redis.ConnectionError):
            keys.eval("return redis.call('incr', KEYS[1])", 1, "lost")
    with faults.error("redis", op="INCRBY"), pytest.raises(redis.exceptions.ExecAbortError, match="LOADING"):
        keys.pipeline().set("other", 7).incr("lost").execute()
    assert keys.mget("lost", "other") == [b"3", b"1"]


def test_the_end_of_a_slow_fault_releases_the_request_that_it_holds(faults, keys):
    with ThreadPoolExecutor() as pool:
        with faults.slow("redis", by=HOUR) as fault:
            reply = pool.submit(keys.ping)
            eventually(fault.hits)
            assert not reply.done()
        assert reply.result(timeout=60)


# -- Elasticsearch -----------------------------------------------------------------------------------------------------


@pytest.fixture
def search(cluster):
    with elasticsearch.Elasticsearch(cluster.env()["ELASTICSEARCH_URL"], max_retries=0, request_timeout=60) as client:
        yield client


def test_an_elasticsearch_rule_matches_the_indexes_in_a_bulk_body(faults, search):
    bulk = [{"index": {"_index": "logs"}}, {"line": 1}]
    with faults.throttle("elasticsearch", resource="logs"), pytest.raises(elasticsearch.ApiError, match="429"):
        search.bulk(operations=bulk)


def test_a_graph_commit_whose_reply_is_lost_has_an_unknown_outcome(cluster, faults):
    env = cluster.env()
    auth = env["NEO4J_USERNAME"], env["NEO4J_PASSWORD"]
    with neo4j.GraphDatabase.driver(env["NEO4J_URI"], auth=auth) as driver, driver.session() as session:
        with faults.lose_reply("graph", op="commit"), pytest.raises(neo4j.exceptions.IncompleteCommit):
            driver.execute_query("CREATE ()")
        assert session.run("MATCH (n) RETURN count(n)").value() == [1]


def test_a_write_stays_unsearchable_until_a_refresh_is_requested_or_the_fault_ends(faults, search):
    search.indices.create(index="notes", settings={"refresh_interval": "10ms"})
    search.index(index="notes", id="1", document={"n": 1}, refresh=True)
    with faults.stale_reads("elasticsearch", by=HOUR) as fault:
        search.index(index="notes", id="2", document={"n": 2})
        eventually(fault.hits)
        assert search.exists(index="notes", id="2")
        assert [search.count(index="notes")["count"] for _ in range(10)] == [1] * 10
        search.index(index="notes", id="3", document={"n": 3}, refresh="wait_for")
        assert search.count(index="notes")["count"] == 3
        search.index(index="notes", id="4", document={"n": 4})
    eventually(lambda: search.count(index="notes")["count"] == 4)


# -- Tenfold's own client ----------------------------------------------------------------------------------------------


def test_the_native_client_retries_every_injected_failure_and_applies_a_write_once(faults, native):
    for count, inject in enumerate((faults.throttle, faults.error, faults.lose_reply), 1):
        with inject("native", op="kv.increment", resource="visits", first=2) as fault:
            native.kv.increment("other")
            native.kv.increment("visits")
        assert hit_requests(fault) == [("kv.increment", "visits")] * 2
        assert int(native.kv.get("visits").value) == count


def test_a_native_write_is_applied_if_its_replies_are_lost_and_not_if_it_is_throttled(faults, native):
    with faults.throttle("native"), pytest.raises(TenfoldError):
        native.kv.put("throttled", "x", deadline_s=SLOW_S)
    with ThreadPoolExecutor() as pool, faults.lose_reply("native", writes_only=True):
        put = pool.submit(native.kv.put, "unanswered", "x")
        eventually(lambda: native.kv.get("unanswered"))
        assert not put.done()
    assert native.kv.get("throttled") is None


def test_a_native_fault_spares_the_other_protocols_and_the_tools(cluster, faults, dynamodb):
    with faults.error("native") as fault, SyncClient(cluster.addresses, principal="tenfold-ui") as tool:
        add_one(dynamodb, "spared")
        tool.kv.put("tool", "x")
        command = [sys.executable, "-m", "tenfold", "status", "--json", "--dir", cluster.layout.root]
        assert json.loads(subprocess.run(command, capture_output=True, check=True).stdout)["faults"]
    assert not fault.hits()


def test_the_requests_that_keep_an_attached_index_in_sync_are_spared(faults, native, search):
    native.kv.put("users/1", '{"name": "Ada"}')
    with faults.error("elasticsearch", op="bulk") as fault:
        native.search.attach("kv/users/")
        eventually(lambda: search.exists(index="users", id="users/1"))
    assert not fault.hits()


def test_every_request_is_counted_once_under_its_own_protocol(cluster, faults, native, dynamodb, keys):
    before = request_counts(cluster)
    add_one(dynamodb, "counted")
    native.kv.put("counted", "1")
    for _ in range(3):  # Not every batch is timed. No other test uses these commands, which are counted a moment late.
        keys.pipeline(transaction=False).append("a", 1).append("b", 1).strlen("a").exists("a", "b").execute()
    with faults.throttle("dynamodb"):
        aws_error(lambda: add_one(dynamodb, "counted"))
    expected = {
        ("dynamodb", "UpdateItem", "requests"): 2,
        ("dynamodb", "UpdateItem", "errors"): 1,
        ("native", "kv.put", "requests"): 1,
        ("redis", "APPEND", "requests"): 6,
        ("redis", "STRLEN", "requests"): 3,
        ("redis", "EXISTS", "requests"): 3,
    }
    eventually(lambda: request_counts(cluster) - before >= Counter(expected))
    counted = request_counts(cluster) - before
    assert {key: counted[key] for key in counted if key in expected or key[0] == "native"} == expected


def test_a_native_queue_delivers_again_after_an_acknowledgement_that_it_reports_as_late(faults, native):
    native.queue.send("jobs", "job")
    with faults.duplicate("native", resource="jobs"):
        first = native.queue.receive("jobs")
        assert not native.queue.ack(first)
        second = native.queue.receive("jobs")
        assert native.queue.ack(second)
    assert (second.id, second.body) == (first.id, first.body)
    assert not native.queue.receive("jobs")


def test_only_the_stale_reads_of_the_native_client_lag(faults, native):
    native.kv.put("lag/old", "1")
    with faults.stale_reads("native", by=HOUR):
        native.kv.put("lag/old", "2")
        native.kv.put("lag/new", "2")
        for _ in range(10):  # A follower may also lack the first write.
            stale = native.kv.get("lag/old", consistency="stale")
            assert stale is None or stale.value == b"1"
        assert b"lag/new" not in [entry.key for entry in native.kv.scan(prefix="lag/", consistency="stale")]
        assert native.kv.get("lag/old").value == b"2"
    eventually(lambda: native.kv.get("lag/new", consistency="stale"))
