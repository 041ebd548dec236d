"""Endpoint faults on a real cluster, as unchanged clients of Postgres, Kafka and Kinesis see them."""

import boto3
import confluent_kafka
import psycopg
import pytest
from botocore.config import Config
from confluent_kafka.admin import AdminClient, NewTopic
from psycopg.pq import TransactionStatus

from tenfold.client.sync_cluster import SyncLocalCluster
from tests.process.endpoint_faults import SLOW_S, aws_error, hit_requests, seconds_for
from tests.waiting import eventually

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=3, shards=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def faults(cluster):
    return cluster.faults


# -- Postgres ----------------------------------------------------------------------------------------------------------


@pytest.fixture
def connect(cluster):
    """Return a function that opens a connection. The table `orders` is empty."""
    if "DATABASE_URL" not in cluster.env():
        pytest.skip("Postgres is not installed")
    connections = []

    def connect(**options):
        connections.append(psycopg.connect(cluster.env()["DATABASE_URL"], **options))
        return connections[-1]

    connect(autocommit=True).execute("CREATE TABLE IF NOT EXISTS orders(n int); TRUNCATE orders")
    yield connect
    for connection in connections:
        connection.close()


def orders(connect):
    return [n for (n,) in connect(autocommit=True).execute("SELECT n FROM orders ORDER BY n")]


def insert(connection, n):
    connection.execute("INSERT INTO orders VALUES (%s)", (n,))


def commit_with_query(connection):
    connection.pgconn.send_query(b"COMMIT")
    return list(iter(connection.pgconn.get_result, None))


def commit_with_execute(connection):
    connection.pgconn.send_query_params(b"COMMIT", None)
    return list(iter(connection.pgconn.get_result, None))


@pytest.mark.parametrize("commit", [commit_with_query, commit_with_execute])
def test_a_failed_commit_has_rolled_back_and_ended_its_transaction(faults, connect, commit):
    connection = connect()
    with faults.error("postgres", op="COMMIT", resource="orders", first=1):
        insert(connection, 1)
        (result,) = commit(connection)
        assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == b"40001"
        assert connection.info.transaction_status is TransactionStatus.IDLE
        insert(connection, 2)
        connection.commit()
    assert orders(connect) == [2]


def test_a_failed_statement_aborts_its_transaction_even_if_it_was_prepared_before_the_fault(faults, connect):
    connection = connect(prepare_threshold=0)
    insert(connection, 1)
    with faults.error("postgres", op="insert", resource="orders") as fault:
        connection.execute("SELECT 'INSERT INTO orders' FROM orders")
        with pytest.raises(psycopg.errors.SerializationFailure):
            insert(connection, 2)
    assert hit_requests(fault) == [("INSERT", "orders")]
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        insert(connection, 3)
    connection.rollback()
    insert(connection, 4)
    connection.commit()
    assert orders(connect) == [4]


def test_a_failure_in_a_pipeline_undoes_the_statements_before_it_and_skips_those_after_it(faults, connect):
    connection = connect(autocommit=True)
    with faults.error("postgres", skip=1, first=1), pytest.raises(psycopg.errors.SerializationFailure):
        connection.cursor().executemany("INSERT INTO orders VALUES (%s)", [(1,), (2,), (3,)])
    insert(connection, 4)
    assert orders(connect) == [4]


def test_a_failed_query_that_begins_a_transaction_leaves_it_aborted(faults, connect):
    connection = connect(autocommit=True)
    with faults.error("postgres"), pytest.raises(psycopg.errors.SerializationFailure):
        connection.execute("BEGIN; INSERT INTO orders VALUES (1)")
    assert connection.info.transaction_status is TransactionStatus.INERROR


def test_postgres_loses_a_reply_only_after_the_commit(faults, connect):
    with faults.lose_reply("postgres", op="INSERT"):
        with pytest.raises(psycopg.OperationalError):
            insert(connect(autocommit=True), 1)
        connection = connect()
        insert(connection, 2)
        with pytest.raises(psycopg.OperationalError):
            connection.commit()
        assert connection.broken
    with faults.lose_reply("postgres", op="COMMIT"), pytest.raises(psycopg.OperationalError):
        connect(autocommit=True).execute("BEGIN; INSERT INTO orders VALUES (3); COMMIT")
    assert orders(connect) == [1, 2, 3]


def test_a_standby_lags_until_the_fault_ends(faults, connect):
    database = f"{connect().info.dbname}@standby"

    def value(connection, query):
        return connection.execute(query).fetchone()[0]

    def connect_to_standby():
        connection = connect(dbname=database, autocommit=True)
        return connection if value(connection, "SELECT pg_is_in_recovery()") else connection.close()

    standby = eventually(connect_to_standby)
    position = value(connect(), "SELECT pg_current_wal_lsn()")
    eventually(lambda: value(standby, f"SELECT pg_last_wal_replay_lsn() >= '{position}'"))
    with faults.stale_reads("postgres", by="1h") as fault:
        eventually(lambda: value(standby, "SHOW recovery_min_apply_delay") == "1h")
        insert(connect(autocommit=True), 1)
        eventually(lambda: value(standby, "SELECT pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn()"))
        assert orders(connect) == [1]
        assert value(standby, "SELECT count(*) FROM orders") == 0
        assert fault.hits()
    eventually(lambda: value(standby, "SELECT count(*) FROM orders") == 1)


def test_postgres_throttles_connections_and_statements(faults, connect):
    connection = connect(autocommit=True)
    with faults.throttle("postgres"):
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            connect()
        with pytest.raises(psycopg.errors.InsufficientResources):
            connection.execute("INSERT INTO orders VALUES (1)")
    insert(connection, 2)
    assert orders(connect) == [2]


def test_long_messages_and_copy_pass_a_slow_session_unharmed(faults, connect):
    connection = connect(autocommit=True)
    with faults.slow("postgres", by=SLOW_S):
        assert seconds_for(lambda: insert(connection, 0)) >= SLOW_S
        assert connection.execute("SELECT length(%s)", ("x" * 5_000_000,)).fetchone() == (5_000_000,)
        with connection.cursor().copy("COPY orders FROM STDIN") as copy:
            copy.write("1\n" * 100_000)
    assert len(orders(connect)) == 100_001


# -- Kafka -------------------------------------------------------------------------------------------------------------


@pytest.fixture
def kafka(cluster, request):
    return Topic(cluster.env()["KAFKA_BOOTSTRAP_SERVERS"], request.node.name.replace("[", "-").strip("]"))


class Topic:
    """A new topic with one partition."""

    def __init__(self, servers, name):
        self.name = name
        self._config = {"bootstrap.servers": servers, "log_level": 0}
        admin = AdminClient(self._config)
        admin.create_topics([NewTopic(name, 1)])[name].result(60)

    def produce(self, values, **config):
        """Send each value in a request of its own, and return the errors."""
        producer = confluent_kafka.Producer(self._config | {"batch.num.messages": 1} | config)
        errors = []
        for value in values:
            producer.produce(self.name, value, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
        return [error for error in errors if error is not None]

    def read(self):
        consumer = confluent_kafka.Consumer(self._config | {"group.id": "readers"})
        partition = confluent_kafka.TopicPartition(self.name, 0, 0)
        _, end = consumer.get_watermark_offsets(partition, 60)
        consumer.assign([partition])
        values = [eventually(lambda: consumer.consume(timeout=1))[0].value() for _ in range(end)]
        consumer.close()
        return values


@pytest.mark.parametrize(("idempotent", "stored"), [(False, [b"a", b"a"]), (True, [b"a"])], ids=["plain", "idempotent"])
def test_a_lost_reply_duplicates_a_record_unless_the_producer_is_idempotent(faults, kafka, idempotent, stored):
    with faults.lose_reply("kafka", op="Produce", resource=kafka.name, first=1):
        assert not kafka.produce([b"a"], **{"enable.idempotence": idempotent})
    assert kafka.read() == stored


def test_kafka_errors_are_retriable_and_keep_the_order_of_an_idempotent_producer(faults, kafka):
    with faults.error("kafka", op="Produce"):
        (error,) = kafka.produce([b"rejected"], retries=0)
    assert error.code() == confluent_kafka.KafkaError.NOT_ENOUGH_REPLICAS
    values = [b"%d" % number for number in range(10)]
    with faults.error("kafka", op="Produce", skip=2, first=2) as fault:
        assert not kafka.produce(values, **{"enable.idempotence": True})
    with faults.error("kafka", op="Fetch", resource=kafka.name, first=1) as fetch_fault:
        assert kafka.read() == values
    assert hit_requests(fault) + hit_requests(fetch_fault) == [("Produce", kafka.name)] * 2 + [("Fetch", kafka.name)]


def test_kafka_throttles_by_holding_a_request_and_reporting_the_time(faults, kafka):
    events = []
    with faults.throttle("kafka", op="Produce"):
        assert not kafka.produce([b"throttled"], throttle_cb=events.append)
    assert [event.throttle_time for event in events] == [0.5]
    with faults.slow("kafka", op="Produce", by=SLOW_S):
        assert seconds_for(lambda: kafka.produce([b"1", b"2", b"3"])) >= 3 * SLOW_S
    assert kafka.read() == [b"throttled", b"1", b"2", b"3"]


# -- Kinesis -----------------------------------------------------------------------------------------------------------


def test_kinesis_rejects_delays_and_loses_puts(cluster, faults):
    env = cluster.env()
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name=env["AWS_REGION"])

    def client(attempts):
        config = Config(retries={"total_max_attempts": attempts})
        return session.client("kinesis", endpoint_url=env["AWS_ENDPOINT_URL"], config=config)

    kinesis = client(attempts=1)
    stream = {"StreamName": "rides"}
    kinesis.create_stream(**stream, ShardCount=1)
    start = kinesis.get_shard_iterator(**stream, ShardId="shardId-000000000000", ShardIteratorType="LATEST")

    def put(sender, data):
        return sender.put_record(**stream, PartitionKey="key", Data=data)

    def read():
        return kinesis.get_records(ShardIterator=start["ShardIterator"])["Records"]

    throttled = "ProvisionedThroughputExceededException"
    with faults.throttle("kinesis", resource="rides"):
        assert aws_error(lambda: put(kinesis, b"no")) == aws_error(read) == (throttled, 400)
        assert aws_error(lambda: kinesis.list_shards(**stream)) == ("LimitExceededException", 400)
        response = kinesis.put_records(**stream, Records=[{"PartitionKey": "key", "Data": b"no"}] * 2)
        assert response["FailedRecordCount"] == 2
        assert [entry["ErrorCode"] for entry in response["Records"]] == [throttled] * 2
    with faults.error("kinesis", op="PutRecord"):
        assert aws_error(lambda: put(kinesis, b"no")) == ("InternalFailureException", 500)
    with faults.slow("kinesis", by=SLOW_S):
        assert seconds_for(lambda: put(kinesis, b"slow")) >= SLOW_S
    with faults.lose_reply("kinesis", first=1):
        put(client(attempts=5), b"twice")
    assert [record["Data"] for record in read()] == [b"slow", b"twice", b"twice"]
