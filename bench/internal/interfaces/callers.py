"""One connection to a cluster through each interface.

All but `Client` block the event loop, which has no other work. A call is therefore written once for both Python
clients, with `resolve` and `drain`.
"""

import subprocess
import sys
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from contextlib import ExitStack
from inspect import isawaitable
from itertools import islice
from pathlib import Path
from typing import Any

import boto3
import grpc
import redis
from confluent_kafka import Consumer, Producer, TopicPartition

from tenfold.bench.harness.cluster import BenchCluster
from tenfold.bench.harness.drivers.kafka import CONSUMER_SETTINGS
from tenfold.bench.harness.drivers.s3 import REGION
from tenfold.client.client import Client
from tenfold.client.sync import SyncClient
from tenfold.proto.gen import api_pb2 as api

INTERFACES = CLIENT, SYNC_CLIENT, GRPC, PROTOCOL, COMMAND = "Client", "SyncClient", "gRPC", "protocol", "command"
"""The protocol is S3 through boto3, Redis through redis-py, or Kafka through confluent-kafka."""
TIMEOUT_S = 300

type Ways = dict[str, Callable[[], object]]
"""By interface, a function that makes a call. It may return an awaitable."""


async def resolve(result: Any) -> Any:
    return await result if isawaitable(result) else result


async def drain(items: Iterable[Any] | AsyncIterable[Any], count: int, *, are_deliveries: bool = False) -> None:
    """Take `count` items, and enter each one if they are deliveries. Raises RuntimeError if there are fewer."""
    taken = 0

    def take(item: Any) -> None:
        nonlocal taken
        taken += 1
        if are_deliveries:
            with item:
                pass

    if isinstance(items, AsyncIterable):
        async for item in items:
            take(item)
            if taken == count:
                break
    else:
        for item in islice(items, count):
            take(item)
    if taken != count:
        raise RuntimeError(f"a call returned {taken} of {count} items")


class Callers:
    """The clients of `cluster`, which `stack` closes. Commands run in `folder`."""

    def __init__(self, cluster: BenchCluster, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self.value_file = folder / "value"  # It is also the standard input of commands.
        self.value_file.touch()
        self._directory = cluster.local.directory
        self.client = stack.enter_context(SyncClient.from_directory(self._directory))
        self.async_client = Client.from_directory(self._directory)  # The caller starts and closes it.
        address = next(iter(cluster.local.addresses.values()))
        self._channel = stack.enter_context(grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]))
        variables = cluster.local.env()
        self.s3 = boto3.client(
            "s3",
            endpoint_url=variables["AWS_ENDPOINT_URL"],
            region_name=REGION,
            aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
        )
        stack.callback(self.s3.close)
        self.redis = stack.enter_context(redis.Redis.from_url(variables["REDIS_URL"]))
        kafka = {"bootstrap.servers": variables["KAFKA_BOOTSTRAP_SERVERS"]}
        self._producer = stack.enter_context(Producer(kafka))
        self._consumer = stack.enter_context(Consumer({**kafka, "group.id": "bench", **CONSUMER_SETTINGS}))

    def ways(self, python: Callable[[Any], object], command: str = "", **others: Callable[[], object]) -> Ways:
        """Return the ways to make a call. `python` gets either client, and `others` are `grpc` and `protocol`."""
        ways: Ways = {CLIENT: lambda: python(self.async_client), SYNC_CLIENT: lambda: python(self.client)}
        ways |= {{"grpc": GRPC, "protocol": PROTOCOL}[name]: call for name, call in others.items()}
        return ways | ({COMMAND: lambda: self.run(command)} if command else {})

    def run(self, line: str) -> None:
        """Run commands of `tenfold`, which semicolons separate. Raises RuntimeError if one fails."""
        for words in map(str.split, line.split(";")):
            command = [sys.executable, "-m", "tenfold", *words[:2], "--dir", str(self._directory), *words[2:]]
            with self.value_file.open("rb") as stdin:
                result = subprocess.run(
                    command, stdin=stdin, cwd=self.folder, capture_output=True, timeout=TIMEOUT_S, check=False
                )
            if result.returncode:
                raise RuntimeError(f"`tenfold {' '.join(words)}` failed: {result.stderr.decode()}")

    def rpc(self, path: str, request: object = None, /, **fields: object) -> Any:
        """Call a method of the typed API, such as "Keys/Put", with a request or its fields, or with a stream."""
        service, name = path.split("/")
        method = api.DESCRIPTOR.services_by_name[service].methods_by_name[name]
        request_type, reply_type = getattr(api, method.input_type.name), getattr(api, method.output_type.name)
        kind = "_".join(
            "stream" if streams else "unary" for streams in (method.client_streaming, method.server_streaming)
        )
        call = getattr(self._channel, kind)(
            f"/{api.DESCRIPTOR.package}.{path}", request_type.SerializeToString, reply_type.FromString
        )
        return call(request or request_type(**fields), timeout=TIMEOUT_S)

    def rpc_pages(self, path: str, rows: str, **fields: object) -> Iterator[object]:
        """Yield the field `rows` of all pages of a typed listing."""
        page = self.rpc(path, **fields)
        yield from getattr(page, rows)
        while page.next_page_token:
            page = self.rpc(path, page_token=page.next_page_token, **fields)
            yield from getattr(page, rows)

    def kafka_produce(self, topic: str, value: bytes) -> None:
        errors: list[object] = []
        self._producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
        self._producer.flush(TIMEOUT_S)
        if errors != [None]:
            raise RuntimeError(f"a Kafka record was not acknowledged: {errors}")

    def kafka_records(self, topic: str, count: int) -> Iterator[object]:
        """Yield the first `count` records of a topic's first partition, or fewer after a timeout."""
        self._consumer.assign([TopicPartition(topic, partition=0, offset=0)])
        messages = self._consumer.consume(count, TIMEOUT_S)
        self._consumer.unassign()
        return (message for message in messages if message.error() is None)
