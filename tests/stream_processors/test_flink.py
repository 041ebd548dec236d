"""The Flink example commits each total once, although nodes, its task manager and its job manager are killed."""

import csv
import json
import os
import random
import socket
import urllib.request
from collections import Counter
from contextlib import closing
from datetime import datetime, timedelta

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from tests.process.command import REPOSITORY

OPENING = datetime(2025, 1, 1, 9)


class Sales:
    """Produces one sale for each second of the shop's day, and keeps the true totals."""

    def __init__(self, stream):
        self.stream = stream
        self.random = random.Random(1)
        self.totals = Counter()
        self.second = 0
        for topic in ("sales", "totals"):
            stream.create(topic, partitions=1)

    def close_a_window(self):
        """Produce sales until the middle of the next minute, whose first half then exists only in Flink's state."""
        for _ in range(60 if self.second else 90):
            shop, amount = self.random.choice(["north", "south", "west"]), self.random.randint(1, 999)
            moment = OPENING + timedelta(seconds=self.second)
            self.stream.produce("sales", f"{moment},{shop},{amount}")
            self.totals[str(moment.replace(second=0)), shop] += amount
            self.second += 1

    def expected(self):
        """Return the rows of all minutes but the last, whose window is still open."""
        last_minute, _ = max(self.totals)
        return sorted([*window, str(total)] for window, total in self.totals.items() if window[0] < last_minute)


class Reader:
    """Collects the rows of the topic `totals` at an isolation level."""

    def __init__(self, isolation_level):
        servers = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
        settings = {"group.id": "test", "enable.auto.commit": False, "isolation.level": isolation_level}
        self.consumer = Consumer({"bootstrap.servers": servers, **settings})
        self.consumer.assign([TopicPartition("totals", 0, OFFSET_BEGINNING)])
        self.lines = []

    def rows(self):
        self.lines += [message.value().decode() for message in self.consumer.consume(100, 0.1) if not message.error()]
        return sorted(csv.reader(self.lines))

    def close(self):
        self.consumer.close()


@pytest.fixture
def sales(tenfold):
    return Sales(tenfold.client.stream)


@pytest.fixture
def committed(sales):
    with closing(Reader("read_committed")) as reader:
        yield reader


@pytest.fixture
def written(sales):
    with closing(Reader("read_uncommitted")) as reader:
        yield reader


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def get(port, path):
    """Return a document of Flink's REST API, or None if the job manager cannot serve it yet."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", timeout=60) as response:
            return json.load(response)
    except OSError:
        return None


def start_job_manager(programs):
    port = free_port()
    process = programs.start("flink", "launch.py", "jobmanager", port)
    programs.wait_for(lambda: get(port, "overview"))
    return process, port


@pytest.mark.tenfold(shards=1)
def test_each_total_is_committed_once(tenfold, programs, sales, committed, written):
    def compare():
        programs.wait_for(lambda: len(committed.rows()) >= len(sales.expected()))
        assert committed.rows() == sales.expected()

    leader, _ = start_job_manager(programs)
    _, standby_port = start_job_manager(programs)
    task_manager = programs.start("flink", "launch.py", "taskmanager")
    submission = programs.start("flink", "launch.py", "submit", REPOSITORY / "examples/flink/sales.py")
    programs.wait_for(lambda: submission.poll() == 0)
    (job,) = get(standby_port, "jobs")["jobs"]

    def count_checkpoints():
        return programs.wait_for(lambda: get(standby_port, f"jobs/{job['id']}/checkpoints"))["counts"]

    sales.close_a_window()
    compare()
    for node in tenfold.nodes:  # Every session loses its connection, and every partition its leader.
        with tenfold.faults.kill(node):
            sales.close_a_window()
            compare()
    assert count_checkpoints()["restored"] == 0

    # The task manager dies between a checkpoint and its commit. Its successor must commit the same transaction.
    with tenfold.faults.error("kafka", op="EndTxn") as refusal:
        sales.close_a_window()
        programs.wait_for(refusal.hits)
        programs.kill(task_manager)
    assert len(committed.rows()) < len(sales.expected())
    programs.start("flink", "launch.py", "taskmanager")
    compare()

    # Without a job manager no checkpoint covers the next totals. They must be aborted and written again.
    programs.pause(leader)  # After a kill, the task manager would see the broken connection and stop writing.
    sales.close_a_window()
    uncovered = sales.expected()[-1]
    programs.wait_for(lambda: uncovered in written.rows())
    tenfold.kill(programs.wait_for(lambda: tenfold.leaders().get(1)))  # the leader of the znodes and the partitions
    programs.kill(leader)
    compare()
    programs.wait_for(lambda: written.rows().count(uncovered) > 1)
    sales.close_a_window()
    compare()
