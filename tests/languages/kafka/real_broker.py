"""Starts Apache Kafka from its jars, in KRaft mode and on loopback. Apache's broker reports no usage."""

import socket
import subprocess
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tests.languages.kafka.connection import Connection, wait_for
from tests.languages.programs import java

CLUSTER_ID = "dGVuZm9sZC10ZXN0cy0wMQ"
JVM_OPTIONS = ["-Xmx512m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
SETTINGS = {
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 200,
    "group.initial.rebalance.delay.ms": 0,
    "log.initial.task.delay.ms": 3_600_000,  # Retention would delete the records, which have early timestamps.
    "log.roll.hours": 1_000_000,  # A marker's timestamp would start a new segment, and a fetch reads only one.
}


class RealBroker(NamedTuple):
    process: subprocess.Popen
    port: int
    log_directory: object


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


@contextmanager
def real_brokers(directory, count=1, settings=None):
    """Yield running brokers with the ids from 1 on. The first is also the controller."""
    controller_port = free_port()
    with ExitStack() as stack:
        brokers = [
            stack.enter_context(_started(directory, node_id, controller_port, settings or {}))
            for node_id in range(1, count + 1)
        ]
        for broker in brokers:
            wait_for(lambda broker=broker: _count_registered(broker) == count, timeout_s=180)
        yield brokers


@contextmanager
def _started(directory, node_id, controller_port, more_settings):
    port, data = free_port(), directory / f"broker-{node_id}"
    listener = f"PLAINTEXT://127.0.0.1:{port}"
    is_controller = node_id == 1
    settings = SETTINGS | more_settings
    settings |= {
        "node.id": node_id,
        "process.roles": "broker,controller" if is_controller else "broker",
        "listeners": f"{listener},CONTROLLER://127.0.0.1:{controller_port}" if is_controller else listener,
        "advertised.listeners": listener,
        "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
        "log.dirs": data,
    }
    path = data.with_suffix(".properties")
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    # Tenfold does not announce the second version of the transaction protocol (KIP-890) either.
    arguments = ["format", "--cluster-id", CLUSTER_ID, "--config", path, "--feature", "transaction.version=1"]
    with data.with_suffix(".log").open("w") as log:
        subprocess.run(_command("kafka.tools.StorageTool", *arguments), check=True, stdout=log, stderr=log)
        process = subprocess.Popen(_command("kafka.Kafka", path), stdout=log, stderr=log)
    try:
        yield RealBroker(process, port, data)
    finally:
        process.kill()
        process.wait()


def _command(main_class, *arguments):
    return java("kafka", main_class, *arguments, project="server", options=JVM_OPTIONS)


def _count_registered(broker):
    assert broker.process.poll() is None, broker.log_directory.with_suffix(".log").read_text()
    with suppress(ConnectionError), Connection(broker.port) as connection:
        return len(connection.call(ApiKey.METADATA, topics=[]).brokers)
    return 0
