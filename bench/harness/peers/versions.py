"""The versions of the installed peers, without which "faster than etcd" says little."""

import re
import shutil
import subprocess
import zipfile
from collections.abc import Callable, Collection, Mapping
from functools import partial

from tenfold.bench.harness.peers import kafka, minio, nats, rabbitmq, zookeeper

VERSION = re.compile(r"RELEASE\.[\d-]+|\d+(?:\.\d+)+")
TIMEOUT_S = 60


def _ask(program: str, option: str = "--version") -> str:
    if shutil.which(program) is None:
        return ""
    command = [program, option]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=False)
    return (result.stdout + result.stderr).decode(errors="replace")


def _read_zookeeper_jar() -> str:
    if not zookeeper.JAR.is_file():
        return ""
    with zipfile.ZipFile(zookeeper.JAR) as jar:
        return (
            jar.read("META-INF/maven/org.apache.zookeeper/zookeeper/pom.properties").decode().partition("version=")[2]
        )


SOURCES: Mapping[str, Callable[[], str]] = {
    "etcd": partial(_ask, "etcd"),
    "ZooKeeper": _read_zookeeper_jar,
    "RabbitMQ": lambda: " ".join(path.name for path in rabbitmq.SERVER.parents[1].glob("lib/rabbitmq_server-*")),
    "Kafka": lambda: " ".join(jar.name.partition("-")[2] for jar in kafka.list_jars() if jar.match(kafka.BROKER_JAR)),
    "MinIO": partial(_ask, minio.SERVER),
    "Redis": partial(_ask, "redis-server"),
    "NATS": partial(_ask, nats.SERVER),
    "Postgres": partial(_ask, "pgbench"),
    "Memcached": partial(_ask, "memcached"),
    "MongoDB": partial(_ask, "mongod"),
    "nginx": partial(_ask, "nginx", "-v"),
}
"""For each peer, what returns a text with its version, or "" if it is not installed."""


def read_versions(names: Collection[str] = SOURCES.keys()) -> dict[str, str]:
    """Return the version of each of these peers that is installed."""
    return {name: match[0] for name in names if (match := VERSION.search(SOURCES[name]()))}


def describe_versions(versions: Mapping[str, str]) -> str:
    listed = ", ".join(f"{name} {version}" for name, version in versions.items())
    return f"The installed peers were {listed}." if listed else ""
