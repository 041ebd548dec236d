"""Apache Kafka as the baseline for streams: three servers on loopback, each a broker and a KRaft controller.

They run from the jars that KAFKA_CLASSPATH names, with the JVM options of Kafka's own start script. Apache's broker
checks for no updates and reports no usage.
"""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

from tenfold.bench.harness.peers import jvm
from tenfold.bench.harness.peers.servers import HOST, ServerGroup, capture_stdout, describe_missing_package
from tenfold.cluster.local.free_ports import free_ports

NODES = 3
CLASSPATH_VARIABLE = "KAFKA_CLASSPATH"
BROKER_JAR = "kafka_2.*.jar"
CLUSTER_ID = "dGVuZm9sZC1iZW5jaC0wMQ"
JAVA_OPTIONS = (
    *("-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"),
    *("-XX:+ExplicitGCInvokesConcurrent", "-XX:MaxInlineLevel=15"),
)
SETTINGS = {
    "process.roles": "broker,controller",
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "min.insync.replicas": 2,
    # By default, a deleted topic's files stay for a minute. The delay is also the period of the task that deletes them,
    # so with 0 the brokers would never be idle.
    "log.segment.delete.delay.ms": 250,
    "log.initial.task.delay.ms": 1000,
}
READY_TIMEOUT_S = 180.0
METADATA_TIMEOUT_S = 0.5


def describe_missing() -> str:
    """Return a message about what is not installed, or "" if everything is."""
    if not any(jar.match(BROKER_JAR) for jar in list_jars()):
        return (
            f"Kafka is not installed (set {CLASSPATH_VARIABLE} to 'DIR/libs/*' of Apache's download, or to the jars of "
            "org.apache.kafka:kafka_2.13 from Maven Central)"
        )
    return jvm.describe_missing() or describe_missing_package("confluent-kafka", "confluent_kafka")


def list_jars() -> Iterator[Path]:
    """Yield the existing jars of the class path. As in Java, an entry `DIR/*` stands for all jars in that folder."""
    for entry in map(Path, os.environ.get(CLASSPATH_VARIABLE, "").split(os.pathsep)):
        if entry.name == "*":
            yield from entry.parent.glob("*.jar")
        elif entry.is_file():
            yield entry


class KafkaCluster(ServerGroup):
    """Three servers with their data below `directory`."""

    def __init__(self, directory: Path) -> None:
        super().__init__("Kafka")
        self._directory = directory
        self._classpath = os.environ[CLASSPATH_VARIABLE]

    async def _start_servers(self) -> None:
        from confluent_kafka import KafkaException
        from confluent_kafka.admin import AdminClient

        addresses = [f"{HOST}:{port}" for port in free_ports(2 * NODES)]
        self.addresses, controllers = addresses[:NODES], addresses[NODES:]
        paths = await asyncio.gather(*(self._format_storage(index, controllers) for index in range(NODES)))
        for path in paths:
            await self.start("java", *JAVA_OPTIONS, "-cp", self._classpath, "kafka.Kafka", str(path))
        # Connection errors are expected while the servers start.
        with AdminClient({"bootstrap.servers": ",".join(self.addresses), "log_level": 0}) as admin:

            async def are_all_registered() -> bool:
                try:
                    return len(admin.list_topics(timeout=METADATA_TIMEOUT_S).brokers) == NODES
                except KafkaException:
                    return False

            await self.wait_ready(are_all_registered, READY_TIMEOUT_S)

    async def _format_storage(self, index: int, controllers: list[str]) -> Path:
        """Create a server's settings and its storage, and return the path of the settings. Raises RuntimeError."""
        data = self._directory / f"kafka-{index}"
        settings = SETTINGS | {
            "node.id": index,
            "listeners": f"PLAINTEXT://{self.addresses[index]},CONTROLLER://{controllers[index]}",
            "advertised.listeners": f"PLAINTEXT://{self.addresses[index]}",
            "controller.quorum.voters": ",".join(f"{voter}@{address}" for voter, address in enumerate(controllers)),
            "log.dirs": data,
        }
        path = data.with_suffix(".properties")
        path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()), encoding="utf-8")
        tool = ("java", "-XX:TieredStopAtLevel=1", "-cp", self._classpath, "kafka.tools.StorageTool")
        await capture_stdout(*tool, "format", "--cluster-id", CLUSTER_ID, "--config", str(path))
        if not (data / "meta.properties").exists():
            raise RuntimeError(f"Kafka did not start; it needs Java 17, and all its jars in {CLASSPATH_VARIABLE}")
        return path
