"""Apache Kafka can return each error that Tenfold injects, and its Java client recovers from the retriable ones."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from datetime import timedelta
from unittest.mock import Mock

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.faults.behaviours import faults_file
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.extensions.kafka.protocols.kafka.endpoint import build_apis
from tenfold.extensions.kafka.protocols.kafka.faults import OPERATION_NAMES, WITHOUT_RETRIABLE_ERROR
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tests.compatibility.across_kill import run_across_kill
from tests.languages.kafka.connection import TIMEOUT, Connection, first_error, wait_for
from tests.languages.kafka.java_options import WARNINGS_ONLY
from tests.languages.kafka.real_broker import real_brokers
from tests.languages.kafka.scenarios import await_rebalance
from tests.languages.kafka.session import LATEST, Session, batch, outsider
from tests.languages.programs import java
from tests.waiting import until

NOT_PROVOKED = {
    # `GroupCoordinator.validateGroupStatus` and `TransactionStateManager`, while a coordinator starts or stops
    "COORDINATOR_LOAD_IN_PROGRESS": (
        "JoinGroup OffsetCommit OffsetFetch AddPartitionsToTxn AddOffsetsToTxn EndTxn ListTransactions"
    ),
    "COORDINATOR_NOT_AVAILABLE": "JoinGroup Heartbeat OffsetFetch ListGroups",
    # `ReplicaManager`, with a failed disk
    "KAFKA_STORAGE_ERROR": "Produce Fetch",
    # `Partition.checkEnoughReplicasReachOffset`
    "NOT_ENOUGH_REPLICAS_AFTER_APPEND": "Produce",
    # `GroupMetadataManager.maybeConvertOffsetCommitError`. Kafka 4 reports COORDINATOR_NOT_AVAILABLE instead.
    "REQUEST_TIMED_OUT": "OffsetCommit",
}
"""The errors that need a race, a broken disk or Kafka 3, with the code of Kafka 3.9 that returns them."""

SETTINGS = {
    "offsets.topic.replication.factor": 3,  # With two brokers, the test has to create the internal topics.
    "transaction.state.log.replication.factor": 3,
    "offsets.commit.timeout.ms": 2000,
    "replica.lag.time.max.ms": 10_000,
    "broker.session.timeout.ms": 600_000,  # A paused broker stays a leader.
    "request.timeout.ms": 5000,
}
BRIEFLY = timedelta(seconds=1)
SURPRISE = r"(?i).*(?:uncaught|unexpected|unhandled) error.*"
"""How the Java client logs an error for which it has no rule."""


class Observer(Session):
    """Sends each request once, and adds its operation and its error to `observed`."""

    def __init__(self, connection, observed):
        super().__init__(connection, "provoke", is_real=False)
        self.observed = observed

    def call(self, key, version=None, /, *, retried=(), **request):
        response = self.connection.call(key, version, **request)
        self.observed.add((OPERATION_NAMES[key], ErrorCode(first_error(response)).name.upper()))
        return response


def injected_errors():
    """Return the operation and the code of every error that a fault can cause."""
    declared = faults_file("kafka")
    errors = {(name, code) for code, (_, operations) in declared.errors.items() for name in operations}
    errors |= {(name, row.code) for row in declared.behaviour if row.code for name in row.operations}
    apis = build_apis(Mock(), Mock())
    defaults = {key: api.retriable_code for key, api in apis.items() if key not in WITHOUT_RETRIABLE_ERROR}
    return errors | {(OPERATION_NAMES[key], code.name.upper()) for key, code in defaults.items()}


@contextmanager
def paused(broker):
    broker.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        broker.process.send_signal(signal.SIGCONT)


def create_assigned_topic(session, topic, *replicas):
    """Create a topic whose partitions have these brokers, and need all of them in sync."""
    rows = [{"partition_index": index, "broker_ids": brokers} for index, brokers in enumerate(replicas)]
    configs = [{"name": "min.insync.replicas", "value": "2"}]
    request = {"name": topic, "num_partitions": -1, "replication_factor": -1, "assignments": rows, "configs": configs}
    assert not first_error(session.call(ApiKey.CREATE_TOPICS, topics=[request], timeout=TIMEOUT))
    wait_for(lambda: not first_error(session.metadata(topic)))


def use_partition(s, topic):
    s.produce(topic, batch(1000))
    s.fetch(topic, 1000)
    s.list_offset(topic, LATEST)
    s.delete_records(topic, 0)
    s.call(ApiKey.OFFSET_FOR_LEADER_EPOCH, topics=[{"topic": topic, "partitions": [{"leader_epoch": 0}]}])
    s.call(ApiKey.DESCRIBE_PRODUCERS, topics=[{"name": topic, "partition_indexes": [0]}])


def abort_on_a_follower(s, topic):
    """Only a broker that has a replica of the partition says that it is not the leader."""
    marker = {"producer_id": 1, "topics": [{"name": topic, "partition_indexes": [0]}]}
    s.call(ApiKey.WRITE_TXN_MARKERS, markers=[marker])


def use_membership(s, member):
    s.sync(member)
    s.call(ApiKey.HEARTBEAT, **member)
    s.commit(member, "local", 1)


def use_transaction(s, producer, version=None):
    s.add_partitions(producer, "local", version=version)
    s.add_group(producer, "group", version=version)
    s.end(producer, True, version=version)


def ask_the_wrong_coordinator(s, member, producer):
    group = member["group_id"]
    s.join(group)
    use_membership(s, member)
    s.leave(member)
    s.committed(group)
    s.call(ApiKey.DESCRIBE_GROUPS, groups=(group,))
    s.call(ApiKey.DELETE_GROUPS, groups_names=(group,))
    s.call(ApiKey.OFFSET_DELETE, group_id=group, topics=[{"name": "local", "partitions": [{"partition_index": 0}]}])
    s.call(ApiKey.CONSUMER_GROUP_DESCRIBE, group_ids=(group,))
    s.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, group_id=group, member_id="a", member_epoch=-1)
    s.commit_as(producer, member, "local", 1)
    s.call(ApiKey.DESCRIBE_TRANSACTIONS, transactional_ids=(producer["transactional_id"],))
    use_transaction(s, producer)


def disturb_a_group(s, member):
    use_membership(s, member | {"member_id": "ghost"})
    use_membership(s, member | {"generation_id": member["generation_id"] + 1})
    s.commit(member, "local", 1)  # The group still waits for its assignment.
    with s.second_connection() as connection:
        connection.send(ApiKey.JOIN_GROUP, 3, **s.join_request(member["group_id"]))
        await_rebalance(s, member)
        s.sync(member)


def fence(s, patient):
    zombie = patient.init("zombie")
    patient.add_partitions(zombie, "local")
    patient.produce_as(zombie, "local", 0)
    patient.init("zombie")
    s.produce_as(zombie, "local", 1)
    for version in 1, None:
        use_transaction(s, zombie, version)


def lose_a_follower(s, patient, follower):
    """Pause the follower of the offsets, of the transaction log and of a topic."""
    member = patient.join("waiting")
    busy, idle = patient.init("busy"), patient.init("idle")
    patient.add_partitions(idle, "local")
    with paused(follower), s.second_connection() as connection:
        connection.send(ApiKey.ADD_OFFSETS_TO_TXN, **busy, group_id="group")  # It waits for the follower.
        assert first_error(s.produce("both", batch(1000), timeout=BRIEFLY)) == ErrorCode.request_timed_out
        use_transaction(s, busy)
        assert first_error(s.commit(outsider("late"), "local", 7)) == ErrorCode.coordinator_not_available
        s.sync(member)
        s.produce("both", batch(1000))  # It waits until the follower has left the in-sync replicas.
        s.produce("both", batch(1000))
        s.add_group(idle, "group")
        s.add_partitions(idle, "both")
        s.end(idle, True)
        s.init("new")
        s.join("new")
    # Both writes that were answered with an error have taken effect.
    wait_for(lambda: patient.list_offset("both", LATEST).topics[0].partitions[0].offset > 0)
    wait_for(lambda: patient.committed("late", "local").groups[0].topics[0].partitions[0].committed_offset == 7)


def lose_the_controller(s, controller):
    """Each request waits for a minute, so they wait together."""
    requests = [
        lambda s: s.create(),
        lambda s: s.delete_topic("both"),
        lambda s: s.call(ApiKey.CREATE_PARTITIONS, topics=[{"name": "local", "count": 2}], timeout=BRIEFLY),
        lambda s: s.alter("local", {"retention.ms": "1"}, key=ApiKey.ALTER_CONFIGS),
        lambda s: s.alter("local", {"retention.ms": "1"}),
    ]

    def send(request):
        with s.second_connection() as connection:
            request(Observer(connection, s.observed))

    with paused(controller), ThreadPoolExecutor(len(requests)) as threads:
        list(threads.map(send, requests))


@pytest.mark.real_server
def test_kafka_returns_the_errors_that_tenfold_injects(tmp_path):
    observed = set()
    with (
        real_brokers(tmp_path, 2, SETTINGS) as (first, second),
        Connection(first.port) as to_first,
        Connection(second.port) as to_second,
    ):
        patient = Session(to_first, "provoke", is_real=True)
        s, other = Observer(to_first, observed), Observer(to_second, observed)
        s.call(ApiKey.FIND_COORDINATOR, coordinator_keys=("group",))
        create_assigned_topic(patient, "__consumer_offsets", (1, 2))
        create_assigned_topic(patient, "__transaction_state", (1, 2))
        for topic, replicas in {"local": (1,), "remote": (2,), "both": (1, 2)}.items():
            create_assigned_topic(patient, topic, replicas)
        for topic in "local", "remote", "missing":
            use_partition(s, topic)
        abort_on_a_follower(other, "both")
        s.produce("local", batch(1000, value=bytes(1 << 20)))
        member = patient.join("group")
        ask_the_wrong_coordinator(other, member, patient.init("elsewhere"))
        disturb_a_group(s, member)
        fence(s, patient)
        lose_a_follower(s, patient, second)
        lose_the_controller(other, first)
    not_provoked = {(name, code) for code, names in NOT_PROVOKED.items() for name in names.split()}
    assert sorted(injected_errors() - observed - not_provoked) == []


async def run_with_errors(errors, *programs):
    """Run Java programs on a cluster that injects each error once. Their results must be exact."""

    async def wait_for_heartbeats(_):
        """Keep the program running. Heartbeats follow a timer, so a quick run would end before they have all failed."""
        for error, fault in zip(errors, faults, strict=True):
            if error["op"] == "Heartbeat" and program.endswith("classic"):
                await until(fault.hits)

    async with LocalCluster(nodes=3, shards=1, protocols=["kafka"]) as cluster, AsyncExitStack() as stack:
        faults = [await stack.enter_async_context(cluster.faults.error("kafka", first=1, **error)) for error in errors]
        for program in programs:
            command = java("kafka", *program.split(), options=WARNINGS_ONLY)
            await run_across_kill(cluster, command, kill=wait_for_heartbeats)
        assert [error for error, fault in zip(errors, faults, strict=True) if not await fault.hits()] == []


async def test_the_java_client_recovers_from_each_declared_error_that_is_retriable(capfd):
    declared = faults_file("kafka")
    errors = [{"op": name, "code": code} for code, (_, names) in declared.errors.items() for name in names]
    for row in declared.behaviour:
        errors += [{"op": name, "code": row.code, "applied": row.applied} for name in row.operations if row.code]
    retriable = [error for error in errors if ErrorCode[error["code"].lower()].retriable]
    await run_with_errors(retriable, "ProducerAndConsumers classic", "Transactions")
    assert not re.findall(SURPRISE, capfd.readouterr().err)


async def test_the_java_client_recovers_from_errors_without_a_code(capfd):
    operations = (
        "Metadata Produce Fetch ListOffsets DeleteRecords DescribeCluster DescribeConfigs FindCoordinator "
        "ConsumerGroupHeartbeat ConsumerGroupDescribe ListGroups DeleteGroups OffsetCommit OffsetFetch "
        "InitProducerId AddPartitionsToTxn AddOffsetsToTxn TxnOffsetCommit EndTxn"
    )
    errors = [{"op": name} for name in operations.split()]
    await run_with_errors(errors, "AdminQuickStart", "ProducerAndConsumers consumer", "Transactions")
    assert not re.findall(SURPRISE, capfd.readouterr().err)
