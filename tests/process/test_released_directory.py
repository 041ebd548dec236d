"""The directories and the backup of the releases open without loss, and every service in them accepts new writes.

Each release's `write_directory.py` wrote them.
Each test runs for the data in the state engine (`flushed`) and for the data
that is only in the log (`logged`).
"""

import base64
import hashlib
import json
import shutil
import subprocess
import threading
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import jwt
import neo4j
import pymongo
import pytest
import redis
from boto3.dynamodb.conditions import Key
from botocore.exceptions import ClientError
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import ConfigResource
from kazoo.exceptions import NoAuthError

from tenfold import LockHeld, QueueFull, StaleToken, SyncClient, SyncLocalCluster
from tests.process.command import TENFOLD, run_json
from tests.process.command import run_text as run
from tests.process.release_0_2_0 import write_directory as old
from tests.process.release_0_2_0.write_directory import LIMIT_S, wait_until
from tests.process.release_0_3_0 import write_directory as newer
from tests.process.release_0_4_0 import write_directory as newest
from tests.process.releases import COMMITS, folder_of

pytestmark = pytest.mark.long

FILES = [
    f"{folder_of(version).name}/{file}"
    for version in COMMITS
    if version != "0.1.0"  # It had only keys and locks, which test_installed.py reads.
    for file in ("directory.tar.xz", "cluster.backup")
][:-1]  # 0.2.0 had no backups.
SOURCES = [
    pytest.param(file, marks=pytest.mark.extended if file.endswith(".backup") and file not in FILES[:2] else ())
    for file in FILES
]
"""A backup holds the same records as its release's directory, so CI reads only a sample of the older ones."""
in_every_backup = pytest.mark.parametrize("clients", FILES, indirect=True)
since_0_4_0 = pytest.mark.parametrize("clients", SOURCES[:-3], indirect=True)
since_0_3_0 = pytest.mark.parametrize("clients", SOURCES[:-1], indirect=True)


@pytest.fixture(scope="module", params=SOURCES)
def clients(request, tmp_path_factory):
    source = Path(__file__).parent / request.param
    directory = tmp_path_factory.mktemp("released") / "cluster"
    if source.suffix == ".backup":
        subprocess.run([*TENFOLD, "restore", source, "--dir", directory], check=True)
    else:
        shutil.unpack_archive(source, directory)
    with SyncLocalCluster(nodes=3, shards=2, dir=directory) as cluster, SyncClient.from_directory(directory) as native:
        clients = old.Clients(directory, native, cluster.env())
        clients.written = json.loads(source.with_name("written.json").read_text())
        yield clients
        cluster.kill(*cluster.nodes)  # A graceful stop would only take longer.


@pytest.fixture(params=old.GENERATIONS)
def name(request):
    return request.param


def receive(sqs, url):
    options = {"MessageAttributeNames": ["All"], "MessageSystemAttributeNames": ["All"], "WaitTimeSeconds": 10}
    return sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, **options)["Messages"]


def counts(clients, queue):
    state = clients.native.queue.state(queue)
    return state.ready, state.in_flight, state.delayed


def test_fifo_queue(clients, name):
    """This test comes first: deduplication ids last for five minutes of the cluster's running time."""
    sqs, written = clients.sqs, clients.written[name]["sqs"]
    url = sqs.get_queue_url(QueueName=f"{name}.fifo")["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="duplicate", MessageGroupId="b", MessageDeduplicationId="once")
    sqs.send_message(QueueUrl=url, MessageBody="a2", MessageGroupId="a")  # a duplicate by its content
    sent = sqs.send_message(QueueUrl=url, MessageBody="b3", MessageGroupId="b")
    assert int(sent["SequenceNumber"]) > int(written["sequence_number"])
    assert [message["Body"] for message in receive(sqs, url)] == ["b1", "b2", "b3"], "a1 still blocks its group"
    sqs.delete_message(QueueUrl=url, ReceiptHandle=written["fifo_receipt"])
    assert [message["Body"] for message in receive(sqs, url)] == ["a2"]


@in_every_backup
def test_native_queues(clients, name):
    queue = clients.native.queue
    assert counts(clients, f"{name}-jobs") == (2, 0, 1)
    with pytest.raises(QueueFull):
        queue.send(f"{name}-jobs", "a fourth")
    messages = queue.receive(f"{name}-jobs", count=10)
    assert [message.body for message in messages] == [b"urgent", old.BINARY]
    assert all(queue.ack(message) for message in messages)
    queue.send(f"{name}-jobs", "duplicate", dedup_id="binary")
    assert counts(clients, f"{name}-jobs") == (0, 0, 1)
    queue.send(f"{name}-spread", "job 6")
    bodies = [queue.receive(f"{name}-spread", wait=LIMIT_S).body for _ in range(7)]
    assert sorted(bodies) == [b"job %d" % number for number in range(7)]


def test_standard_queue(clients, name):
    sqs, written = clients.sqs, clients.written[name]["sqs"]
    url = sqs.get_queue_url(QueueName=f"{name}-standard")["QueueUrl"]
    attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    assert attributes.items() >= old.QUEUE_ATTRIBUTES.items()
    assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"team": "shop"}
    assert counts(clients, f"{name}-standard") == (1, 1, 1)
    (message,) = receive(sqs, url)
    assert (message["Body"], message["MessageId"]) == ("ready", written["message_id"])
    assert message["MessageAttributes"] == old.MESSAGE_ATTRIBUTES
    assert message["MD5OfMessageAttributes"] == written["attributes_md5"]
    for receipt in (message["ReceiptHandle"], written["receipt"]):
        sqs.delete_message(QueueUrl=url, ReceiptHandle=receipt)
    assert counts(clients, f"{name}-standard") == (0, 0, 1)
    sqs.send_message(QueueUrl=url, MessageBody="new")
    assert [message["Body"] for message in receive(sqs, url)] == ["new"]


def test_dead_letters(clients, name):
    sqs = clients.sqs
    dead, source = (sqs.get_queue_url(QueueName=f"{name}-{queue}")["QueueUrl"] for queue in ("dead", "failing"))
    assert sqs.list_dead_letter_source_queues(QueueUrl=dead)["queueUrls"] == [source]
    assert counts(clients, f"{name}-dead") == (1, 0, 0)
    arn = sqs.get_queue_attributes(QueueUrl=dead, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    sqs.start_message_move_task(SourceArn=arn)
    assert [message["Body"] for message in receive(sqs, source)] == ["poison"]


@in_every_backup
def test_keys(clients, name):
    kv = clients.native.kv
    values = {"binary": old.BINARY, "count": b"42", "empty": b"", "lasting": b"stays", "text": "grüße".encode()}
    assert {item.key.decode().partition("/")[2]: item.value for item in kv.scan(prefix=f"{name}/")} == values
    version = clients.written[name]["keys"]["version"]
    assert kv.compare_and_set(f"{name}/text", "new", version=version) > version
    kv.increment(f"{name}/count")
    assert kv.get(f"{name}/count").value == b"43"


@in_every_backup
def test_locks_and_fencing_tokens(clients, name):
    lock, kv, written = clients.native.lock, clients.native.kv, clients.written[name]["locks"]
    (holder,) = lock.check(f"{name}-held").holders
    assert (holder.owner, holder.token) == ("nightly", written["token"])
    assert sorted(reader.token for reader in lock.check(f"{name}-shared").holders) == written["readers"]
    with pytest.raises(LockHeld):
        lock.acquire(f"{name}-held")
    for number in range(4):
        with pytest.raises(StaleToken):
            kv.put(f"fenced/{name}/{number}", "late", if_fence=(f"{name}-held", written["stale"]))
        kv.put(f"fenced/{name}/{number}", "again", if_fence=(f"{name}-held", written["token"]))
    assert lock.force_release(f"{name}-held")
    with lock.hold(f"{name}-held", ttl=10) as held:
        assert held.token > written["token"]


def read_partition(clients, topic, partition=0, isolation="read_committed"):
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer(clients.kafka | settings | {"isolation.level": isolation, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, partition, 0)])
    records = []
    while not (record := consumer.poll(LIMIT_S)).error():
        records.append(record)
    consumer.close()
    assert record.error().code() == KafkaError._PARTITION_EOF
    return records


def topic_settings(clients, topic):
    (future,) = clients.kafka_admin.describe_configs([ConfigResource("topic", topic)]).values()
    return {setting: entry.value for setting, entry in future.result().items()}


def test_topics(clients, name):
    settings = topic_settings(clients, f"{name}-log")
    assert (settings["retention.ms"], settings["retention.bytes"]) == ("946080000000", "50000000")
    assert topic_settings(clients, f"{name}-compacted")["cleanup.policy"] == "compact"
    producer = Producer(clients.kafka | {"enable.idempotence": True})
    producer.produce(f"{name}-log", "new", partition=1)
    producer.produce(f"{name}-compacted", "new", key="c")
    assert producer.flush(LIMIT_S) == 0
    for partition in (0, 1):
        records = read_partition(clients, f"{name}-log", partition)
        assert [(r.key(), r.value(), r.headers(), r.timestamp()[1]) for r in records[:5]] == [
            (b"k%d" % number, b"record %d" % number * 20, [("h", b"1")], 1_700_000_000_000 + number)
            for number in range(partition, 10, 2)
        ]
        assert [record.offset() for record in records[:5]] == list(range(5))
        assert [record.value() for record in records[5:]] == [b"new"] * partition
    latest = {record.key(): record.value() for record in read_partition(clients, f"{name}-compacted")}
    assert {key: value for key, value in latest.items() if value} == {b"a": b"new", b"c": b"new"}
    stream = clients.native.stream
    stream.append(f"{name}-events", "ann", "closed")
    assert [event.value for event in stream.events(f"{name}-events", "ann")] == [b"opened", b"paid", b"closed"]


def test_kafka_transactions_and_group_offsets(clients, name):
    def values(isolation):
        return [record.value() for record in read_partition(clients, f"{name}-transactions", isolation=isolation)]

    assert values("read_uncommitted") == [b"committed", b"aborted", b"open"]
    assert values("read_committed") == [b"committed"]
    producer = Producer(clients.kafka | {"transactional.id": f"{name}-writer"})
    producer.init_transactions(LIMIT_S)  # aborts the open transaction
    consumer = Consumer(clients.kafka | {"group.id": f"{name}-billing"})
    partitions = [TopicPartition(f"{name}-log", partition) for partition in (0, 1)]
    assert [partition.offset for partition in consumer.committed(partitions, LIMIT_S)] == [3, 1]
    producer.begin_transaction()
    producer.produce(f"{name}-transactions", "new")
    position = TopicPartition(f"{name}-log", 1, 5)
    producer.send_offsets_to_transaction([position], consumer.consumer_group_metadata(), LIMIT_S)
    producer.commit_transaction(LIMIT_S)
    assert [partition.offset for partition in consumer.committed(partitions, LIMIT_S)] == [3, 5]
    consumer.close()
    assert values("read_committed") == [b"committed", b"new"]


def read_object(clients, bucket, key, **options):
    return clients.s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def test_objects(clients, name):
    s3, bucket, written = clients.s3, f"{name}-files", clients.written[name]["blobs"]
    assert [row["Key"] for row in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["chunked", "finished", "inline"]
    inline = s3.get_object(Bucket=bucket, Key="inline")
    assert (inline["Body"].read(), inline["ETag"], inline["Metadata"]) == (
        old.BINARY,
        written["etag"],
        {"owner": "ann"},
    )
    assert (inline["ContentType"], inline["CacheControl"]) == ("image/png", "max-age=60")
    assert s3.get_object_tagging(Bucket=bucket, Key="inline")["TagSet"] == old.TAGS
    checksum = s3.head_object(Bucket=bucket, Key="chunked", ChecksumMode="ENABLED")["ChecksumSHA256"]
    assert base64.b64decode(checksum) == hashlib.sha256(old.LARGE).digest()
    assert read_object(clients, bucket, "chunked") == read_object(clients, bucket, "finished") == old.LARGE

    versions = [read_object(clients, bucket, "versioned", VersionId=version) for version in written["versions"]]
    assert versions == [b"one", b"two"]
    s3.delete_object(Bucket=bucket, Key="versioned", VersionId=written["marker"])
    assert read_object(clients, bucket, "versioned") == b"two"

    (upload,) = s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
    assert upload["UploadId"] == written["upload"]["UploadId"]
    s3.complete_multipart_upload(**written["upload"])
    assert read_object(clients, bucket, "unfinished") == old.LARGE


@in_every_backup
def test_erasure_coded_and_encrypted_objects(clients, name):
    blob = clients.native.blob
    assert blob.settings(f"{name}-coded").coding == "2+1" and blob.settings(f"{name}-encrypted").encrypted
    assert read_object(clients, f"{name}-coded", "large") == old.LARGE
    assert read_object(clients, f"{name}-encrypted", "small") == old.BINARY
    assert read_object(clients, f"{name}-encrypted", "large") == old.SECRET
    for bucket in (f"{name}-coded", f"{name}-encrypted"):
        clients.s3.put_object(Bucket=bucket, Key="large", Body=old.LARGE[::-1])
        assert blob.get(bucket, "large") == old.LARGE[::-1]


def test_bucket_settings_and_notifications(clients, name):
    s3, bucket = clients.s3, f"{name}-files"
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == old.TAGS
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [old.LIFECYCLE_RULE]
    s3.put_object(Bucket=bucket, Key="inline-new", Body=b"new")
    messages = [clients.native.queue.receive(f"{name}-notified", wait=LIMIT_S) for _ in range(2)]
    assert [json.loads(m.body)["Records"][0]["s3"]["object"]["key"] for m in messages] == ["inline", "inline-new"]
    s3.delete_object(Bucket=bucket, Key="inline-new")


def change_events(clients, arn):
    streams, events = clients.change_streams, []
    for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
        start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
        records = streams.get_records(ShardIterator=start["ShardIterator"])["Records"]
        events += [(int(record["dynamodb"]["Keys"]["number"]["N"]), record["eventName"]) for record in records]
    return sorted(events)


def test_items(clients, name):
    dynamodb, table, written = clients.dynamodb, clients.table(f"{name}-orders"), clients.written[name]["items"]

    def numbers(index, condition):
        return [item["number"] for item in table.query(IndexName=index, KeyConditionExpression=condition)["Items"]]

    assert table.scan()["Items"] == [old.ITEM, {"customer": "ann", "number": 2, "state": "paid", "price": 5}]
    assert (table.table_arn, table.latest_stream_arn) == (written["arn"], written["stream"])
    assert dynamodb.list_tags_of_resource(ResourceArn=written["arn"])["Tags"] == old.TAGS
    expiry = dynamodb.describe_time_to_live(TableName=table.name)["TimeToLiveDescription"]
    assert expiry == {"TimeToLiveStatus": "ENABLED", "AttributeName": "expires"}
    table.put_item(Item={"customer": "ann", "number": 4, "state": "open", "price": 7})
    table.put_item(Item={"customer": "eve", "number": 5, "expires": int(time.time()) - 1})
    assert numbers("by-price", Key("customer").eq("ann")) == [2, 4, 1]
    wait_until(lambda: sorted(numbers("by-state", Key("state").eq("open"))) == [1, 4])
    wait_until(lambda: "Item" not in table.get_item(Key={"customer": "eve", "number": 5}))
    old_events = [(1, "INSERT"), (2, "INSERT"), (2, "MODIFY"), (3, "INSERT"), (3, "REMOVE")]
    assert change_events(clients, written["stream"]) == [*old_events, (4, "INSERT"), (5, "INSERT"), (5, "REMOVE")]
    with clients.native.transaction() as transaction:
        transaction.table(f"{name}-accounts").update("ann", change="ADD balance :by", by=-5)
        transaction.table(f"{name}-accounts").update("bob", change="ADD balance :by", by=5)
    balances = {item["owner"]: item["balance"] for item in clients.native.items.table(f"{name}-accounts").scan()}
    assert balances == {"ann": 5, "bob": 15, "eve": 10}


def search_ids(clients, index, query):
    result = clients.search.search(index=index, query=query)
    assert result["_shards"]["failed"] == 0
    return sorted(hit["_id"] for hit in result["hits"]["hits"])


def test_search(clients, name):
    search, index, alias = clients.search, f"{name}-animals", f"{name}-alias"
    properties = search.indices.get_mapping(index=index)[index]["mappings"]["properties"]
    assert properties.pop("unmapped")["type"] == "text" and properties == old.MAPPINGS["properties"]
    assert {hit["_id"]: hit["_source"] for hit in search.search(index=alias)["hits"]["hits"]} == old.DOCUMENTS
    queries = [
        ("fox", {"match": {"title": "jumps"}}),
        ("fox", {"match_phrase": {"title": "king of the foxes"}}),
        ("fox", {"multi_match": {"query": "brown f", "type": "bool_prefix", "fields": ["typed", "typed._2gram"]}}),
        ("fox", {"range": {"legs": {"gt": 2}}}),
        ("fox", {"term": {"wild": True}}),
        ("hen", {"term": {"title.raw": "Hens"}}),
        ("hen", {"term": {"home.city": "Graz"}}),
        ("hen", {"range": {"seen": {"gte": "2020-01-01"}}}),
        ("hen", {"match": {"unmapped": "dynamic"}}),
    ]
    for expected, query in queries:
        assert search_ids(clients, alias, query) == [expected], query
    term = search.get(index=alias, id="fox")["_primary_term"]  # A restore changes it.
    unchanged = {"if_seq_no": clients.written[name]["search"]["seq_no"], "if_primary_term": term}
    search.index(index=alias, id="fox", document={"title": "A sleeping hen"}, refresh=True, **unchanged)
    assert search_ids(clients, index, {"match": {"title": "hen"}}) == ["fox", "hen"]
    clients.native.kv.put(f"users/{name}/bob", json.dumps({"city": "Vienna"}))
    wait_until(lambda: clients.native.search.search("vienna", index=f"{name}-users").total == 2)


def test_an_index_whose_analyzer_the_release_lacked(clients):
    clients.search.index(index="turkish", id="2", document={"text": "kitap"}, refresh=True)
    assert search_ids(clients, "turkish", {"match": {"text": "kitap"}}) == ["1", "2"]


@pytest.mark.parametrize("database", old.REDIS_DATABASES)
def test_redis(clients, name, database):
    check_redis(clients, name, database)


def check_redis(clients, name, database):
    cache = clients.redis(database)
    assert len(cache.keys(f"{name}:*")) == 14
    assert cache.mget(f"{name}:string", f"{name}:lasting") == [old.BINARY, b"stays"]
    assert 0 < cache.ttl(f"{name}:lasting") <= old.NINE_YEARS_S and cache.ttl(f"{name}:string") == -1
    assert cache.incr(f"{name}:count") == 43 and cache.bitpos(f"{name}:bits", 1) == 100
    cache.pfadd(f"{name}:visitors", "ann", "new")
    assert cache.pfcount(f"{name}:visitors") == 4
    cache.xadd(f"{name}:stream", {"number": 4}, id="4-0")
    assert cache.xrange(f"{name}:stream") == [(b"%d-0" % number, {b"number": b"%d" % number}) for number in range(1, 5)]
    for size, count in old.CONTAINER_SIZES.items():
        members, key = [b"member %d" % number for number in range(count + 1)], f"{name}:{size}"
        cache.hset(f"{key}:hash", members[-1], members[-1].upper())
        cache.rpush(f"{key}:list", members[-1])
        cache.sadd(f"{key}:set", members[-1])
        cache.zadd(f"{key}:zset", {members[-1]: count / 2})
        assert cache.hgetall(f"{key}:hash") == {member: member.upper() for member in members}
        assert cache.lrange(f"{key}:list", 0, -1) == members and cache.smembers(f"{key}:set") == set(members)
        scores = cache.zrange(f"{key}:zset", 0, -1, withscores=True)
        assert list(map(tuple, scores)) == [(member, number / 2) for number, member in enumerate(members)]
    cache.restore(f"restored:{name}", 0, bytes.fromhex(clients.written[name]["redis"]["dump"]))
    assert cache.hget(f"restored:{name}", "member 2") == b"MEMBER 2"


def test_cache_settings(clients):
    settings = clients.native.cache.settings()
    assert [database.write for database in settings[1:6]] == ["through", "through", "around", "back", "none"]
    assert (settings[2].store, settings[2].policy, settings[2].bytes_max) == ("db2/", "lru", 8 << 20)
    assert (settings[5].policy, settings[5].ttl_ms, settings[5].jitter) == ("lfu", 3_600_000, 0.1)
    assert clients.native.kv.get("db2/flushed:string").value == old.BINARY


def test_database_0_keeps_its_durability(clients):
    if "durable_redis" in clients.written["logged"]:
        assert clients.native.cache.settings()[0].write == "durable"
        return
    assert run_json(clients.home, "cache", "show")[0]["write"] == "none"
    assert "volatile" in run(clients.home, "status")
    cache = clients.redis(0)
    assert cache.dbsize() == 0 and cache.set("new", "value") and cache.get("new") == b"value"


class Service(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204)
        self.end_headers()


def edge_status(clients, path, **headers):
    request = urllib.request.Request(clients.env["TENFOLD_EDGE_URL"] + path, headers=headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=LIMIT_S) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_edge(clients):
    edge = clients.native.edge
    configuration = json.loads(json.dumps(edge.show()))
    assert configuration == clients.written["logged"]["edge"]["configuration"]
    assert [edge_status(clients, path) for path in ("/key", "/basic", "/jwt", "/missing")] == [401, 401, 401, 404]
    with ThreadingHTTPServer(("127.0.0.1", 0), Service) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        edge.apply(configuration | {"services": {"shop": f"127.0.0.1:{server.server_port}"}})
        wait_until(lambda: edge_status(clients, "/open") == 204)
        token = jwt.encode({"exp": old.YEAR_2100_S}, jwt.Key.load(old.JWT_SECRET, "HS256"))
        credentials = [("/jwt", {"authorization": f"Bearer {token}"})]
        for name in old.GENERATIONS:
            login = base64.b64encode(f"{name}-bob:password".encode()).decode()
            credentials.append(("/basic", {"authorization": f"Basic {login}"}))
            credentials.append(("/key", {"x-api-key": clients.written[name]["edge"]["key"]}))
        assert [edge_status(clients, path, **headers) for path, headers in credentials] == [204] * 5
        server.shutdown()
    for route in ("status", "metrics"):
        secret = clients.env["TENFOLD_EDGE_SECRET"]
        assert edge_status(clients, f"/.tenfold/{route}", authorization=f"Bearer {secret}") == 200


@since_0_3_0
def test_firewall(clients):
    assert edge_status(clients, "/guarded") == 403


@since_0_3_0
def test_durable_redis(clients, name):
    check_redis(clients, name, 0)
    database, key = clients.redis(0), f"jobs:{name}"
    (pending,) = database.xpending_range(key, "workers", "-", "+", 10)
    assert (pending["message_id"], pending["consumer"]) == (b"2-0", b"ann")
    database.xreadgroup("workers", "bob", {key: ">"})
    assert [row["message_id"] for row in database.xpending_range(key, "workers", "-", "+", 10, "bob")] == [b"3-0"]
    assert database.fcall(name, 0) == 42


@since_0_3_0
def test_mongodb(clients, name):
    with pymongo.MongoClient(clients.env["MONGODB_URI"]) as client:
        users = client[name].users
        assert sorted(client[name].list_collection_names()) == ["empty", "users"]
        assert json.loads(json.dumps(users.index_information())) == clients.written[name]["mongodb"]
        for field in ("_id", "email", "large", "expires"):
            assert list(users.find({field: newer.DOCUMENT[field]})) == [newer.DOCUMENT]
        with pytest.raises(pymongo.errors.DuplicateKeyError):
            users.insert_one({"email": newer.DOCUMENT["email"]})
        users.insert_one({"tags": ["a"], "small": 8})
        assert [user["small"] for user in users.find({"tags": "a"}).sort("small", -1)] == [9, 8, 7, 0]
        assert users.estimated_document_count() == 4


@since_0_3_0
def test_cassandra(clients, name):
    with newer.cassandra(clients) as session:
        run = session.execute
        run(f"USE {name}")
        assert list(run(f"SELECT {', '.join(newer.COLUMNS)} FROM cells").one()) == list(newer.CELLS.values())
        run("INSERT INTO chat (room, sent, body) VALUES ('a', 4, 'new') USING TIMESTAMP 15")
        rows = run("SELECT sent, topic, body, writetime(body) FROM chat WHERE room = 'a'")
        assert list(rows) == [(4, "news", "new", 15), (3, "news", "m3", 10), (2, "news", "m2", 10)]
        assert 0 < run("SELECT ttl(body) FROM chat WHERE body = 'm2'").one()[0] <= old.NINE_YEARS_S
        run("UPDATE visits SET total = total + 1 WHERE page = 'home'")
        assert list(run("SELECT * FROM visits")) == [("home", 43)]


@since_0_3_0
def test_graph(clients, name):
    written = clients.written[name]["graph"]
    with newer.graph(clients, name) as run:
        (node_and_relationship,) = run("MATCH (n:Sample)-[r:LOOP]->(n) RETURN n, r")
        for entity in node_and_relationship:  # Unlike `==`, JSON tells 2.0 from 2, and true from 1.
            assert json.dumps(dict(entity), sort_keys=True) == json.dumps(newer.PROPERTIES, sort_keys=True)
        assert run("MATCH (n:Sample) SET n.added = 1 RETURN properties(n)") == [[newer.PROPERTIES | {"added": 1}]]
        assert run("MATCH (p:Person) RETURN p.name, id(p) ORDER BY p.name") == written["ids"]
        assert (run("SHOW CONSTRAINTS"), run("SHOW INDEXES")) == (written["constraints"], written["indexes"])
        assert run("MATCH (p:Person:Admin {age: 30}) RETURN properties(p)") == [[{"name": "ann", "age": 30}]]
        with pytest.raises(neo4j.exceptions.ConstraintError):
            run("CREATE (:Person {name: 'bob'})")
        run("MATCH (p:Person {name: 'eve'}) CREATE (p)-[:KNOWS]->(:Person {name: 'new'})")
        assert run("MATCH (:Admin)-[:KNOWS*]->(p) RETURN p.name ORDER BY p.name") == [["bob"], ["eve"], ["new"]]
        assert run("MATCH (n) RETURN count(n)") == [[6]]


@since_0_3_0
def test_kinesis(clients, name):
    kinesis, stream = newer.aws(clients, "kinesis"), {"StreamName": f"{name}-clicks"}
    summary = kinesis.describe_stream_summary(**stream)["StreamDescriptionSummary"]
    assert (summary["OpenShardCount"], summary["RetentionPeriodHours"]) == (2, 8760)
    assert kinesis.list_tags_for_stream(**stream)["Tags"] == old.TAGS
    puts = [*clients.written[name]["kinesis"], kinesis.put_record(**stream, Data=b"new", PartitionKey="k")]
    start = kinesis.get_shard_iterator(**stream, ShardId=puts[0]["ShardId"], ShardIteratorType="TRIM_HORIZON")
    records = kinesis.get_records(ShardIterator=start["ShardIterator"])["Records"]
    assert [record["Data"] for record in records] == [old.BINARY, b"two", b"new"]
    assert [record["SequenceNumber"] for record in records] == [put["SequenceNumber"] for put in puts]


@since_0_3_0
def test_sns(clients, name):
    sns, topic = newer.aws(clients, "sns"), clients.written[name]["sns"]
    sns.publish(TopicArn=topic, Message="filtered out")
    sns.publish(TopicArn=topic, Message="new", MessageAttributes=old.MESSAGE_ATTRIBUTES)
    assert [clients.native.queue.receive(f"{name}-news", wait=LIMIT_S).body for _ in range(2)] == [b"old", b"new"]


@since_0_3_0
def test_bucket_policy_and_object_lock(clients, name):
    s3, bucket = clients.s3, f"{name}-protected"
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.put_object(Bucket=bucket, Key="denied")
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(Bucket=bucket, Key="locked", VersionId=clients.written[name]["protected_objects"])
    assert read_object(clients, bucket, "locked") == old.BINARY


@since_0_3_0
def test_credentials(clients, name):
    assert [credential.name for credential in clients.native.access.list()] == ["flushed-reader", "logged-reader"]
    address = clients.env["REDIS_URL"].rpartition("@")[2]
    with redis.Redis.from_url(f"redis://{name}-reader:{clients.written[name]['credentials']}@{address}") as reader:
        assert reader.get(f"{name}:string") == old.BINARY
        with pytest.raises(redis.exceptions.NoPermissionError):
            reader.delete(f"{name}:string")


@since_0_4_0
def test_zookeeper(clients, name):
    with newest.zookeeper(clients) as client:
        data, stat = client.get(f"/{name}/config")
        assert (data, list(stat)) == (old.BINARY, clients.written[name]["zookeeper"])
        assert client.set(f"/{name}/config", b"new", version=stat.version).mzxid > stat.mzxid
        assert client.get_children(f"/{name}/jobs") == ["job-0000000000"]
        assert client.create(f"/{name}/jobs/job-", sequence=True) > f"/{name}/jobs/job-0000000001"
        with pytest.raises(NoAuthError):
            client.get(f"/{name}/private")
        client.add_auth("digest", "ada:lovelace")
        assert client.get(f"/{name}/private")[0] == b"mine"
        wait_until(lambda: not client.exists(f"/{name}/held"))  # Its stored session expires.


@since_0_4_0
def test_cloud_storage(clients, name):
    written = clients.written[name]["cloud_storage"]
    with newest.cloud_storage(clients) as client:
        bucket = client.bucket(f"{name}-cloud")
        report = bucket.get_blob("report")
        assert [report.generation, report.metageneration, report.crc32c] == written["versions"]
        assert (report.content_type, report.metadata) == ("image/png", {"team": "shop"})
        assert report.download_as_bytes() == old.BINARY
        report.upload_from_string(b"new", if_generation_match=report.generation)
        assert report.generation > written["versions"][0]
        status = newest.upload_chunk(clients, written["upload"], newest.UPLOADED_BYTES, len(old.LARGE))
        assert (status, bucket.blob("resumed").download_as_bytes()) == (200, old.LARGE)


@since_0_4_0
def test_mongodb_indexes_and_change_log(clients, name):
    with pymongo.MongoClient(clients.env["MONGODB_URI"]) as client:
        places = client[f"{name}-maps"].places
        with pytest.raises(pymongo.errors.DuplicateKeyError):
            places.insert_one({"name": "GRAZ"})
        assert [place["_id"] for place in places.find({"$text": {"$search": "linz"}})] == ["Linz"]
        near = {"$near": {"$geometry": {"type": "Point", "coordinates": [15, 49]}}}
        assert [place["_id"] for place in places.find({"at": near})] == ["Linz", "Graz"]
        with places.watch(resume_after=clients.written[name]["mongodb_indexes"]) as changes:
            assert next(changes)["documentKey"] == {"_id": "Linz"}


@since_0_4_0
def test_newer_types(clients, name):
    brief, lasting = clients.redis(0).httl(f"fields:{name}", "brief", "lasting")
    assert 0 < brief <= old.NINE_YEARS_S and lasting == -1
    with newer.cassandra(clients) as session:
        assert tuple(session.execute(f"SELECT home FROM {name}.homes").one().home) == ("Graz", 8010)
    with newer.graph(clients, f"{name}-times") as run:
        assert run("MATCH (e:Event) RETURN toString(e.on + duration('P1D')), e.lasts.days") == [["2020-02-04", 1]]
    assert search_ids(clients, f"{name}-logs", {"term": {"client": "192.0.2.0/24"}}) == ["1"]
    shards = newer.aws(clients, "kinesis").list_shards(StreamName=f"{name}-split")["Shards"]
    assert shards == clients.written[name]["newer_types"]


def test_a_key_still_expires(clients):
    """This test comes last, so that the key's time has usually passed."""
    wait_until(lambda: clients.native.kv.get("brief") is None)


def test_the_log_entries_that_restore_a_snapshot_are_applied(tmp_path):
    directory = tmp_path / "cluster"
    shutil.unpack_archive(Path(__file__).parent / "release_0_5_0/restored.tar.xz", directory)
    with SyncLocalCluster(nodes=1, shards=1, dir=directory), SyncClient.from_directory(directory) as client:
        assert {item.key: item.value for item in client.kv.scan()} == {b"saved": old.BINARY, b"later": b"stays"}
        assert [message.body for message in client.queue.receive("jobs", count=10)] == [b"saved"]
        assert [record.value for record in client.stream.read("log", 0, 0)] == [b"saved"]
