"""Random sequences of requests for the differential test, from several producers that fence each other."""

import random

from tests.languages.kafka.connection import first_error
from tests.languages.kafka.session import EARLIEST, LATEST, batch, outsider

PARTITIONS = 2


class Generator:
    """Chooses by the seed alone. Two brokers get the same requests for as long as their responses agree."""

    def __init__(self, session, seed):
        self.session = session
        self.random = random.Random(seed)
        self.topic = session.create(partitions=PARTITIONS)
        self.groups = [session.name(name) for name in ("plain", "a", "b")]  # Each has only one writer.
        self.idempotent = session.init(None)
        self.transactional = [session.init(session.name(name)) for name in "ab"]
        self.sequences = {}
        self.label = ""

    def run(self, steps):
        operations = {
            self.produce: 3,
            self.produce_idempotently: 4,
            self.add_and_produce: 6,
            self.produce_in_transaction: 2,
            self.commit_in_transaction: 3,
            self.end_transaction: 5,
            self.take_over: 1,
            self.fetch: 6,
            self.list_offset: 4,
            self.commit: 1,
            self.read_offsets: 3,
        }
        for number in range(steps):
            (operation,) = self.random.choices(list(operations), list(operations.values()))
            self.label = f"{number} {operation.__name__}"
            operation(self.random.randrange(PARTITIONS))

    def step(self, detail=""):
        return self.session.step(f"{self.label} {detail}")

    def producer(self):
        """Return a recent transactional producer, which may be fenced."""
        return self.random.choice(self.transactional[-3:])

    def produce(self, partition):
        times = [self.random.randrange(10_000) for _ in range(self.random.randint(1, 4))]
        self.step().produce(self.topic, batch(*times, codec=self.random.randrange(5)), partition)

    def produce_next(self, producer, partition, *, may_repeat=True):
        key = (producer["producer_id"], producer["producer_epoch"], partition)
        next_sequence = self.sequences.get(key, 0)
        sequence = max(0, next_sequence - self.random.choice([0, 0, 0, 1, 3, 7])) if may_repeat else next_sequence
        response = self.step(f"sequence {sequence}").produce_as(producer, self.topic, sequence, partition)
        if sequence == next_sequence and not first_error(response):
            self.sequences[key] = next_sequence + 1

    def produce_idempotently(self, partition):
        self.produce_next(self.idempotent, partition)

    def add_and_produce(self, partition):
        producer = self.producer()
        self.step("add").add_partitions(producer, self.topic, (partition,))
        if self.random.random() < 0.1:
            return
        self.produce_next(producer, partition, may_repeat=False)
        if self.random.random() < 0.3:
            self.label += " again"
            self.produce_next(producer, partition)

    def produce_in_transaction(self, partition):
        """Repeat no batch here: after a duplicate between two transactions, Kafka refuses the next new batch."""
        self.produce_next(self.producer(), partition, may_repeat=False)

    def commit_in_transaction(self, partition):
        producer = self.producer()
        group = producer["transactional_id"]
        if self.random.random() < 0.8:
            self.step("add").add_group(producer, group)
        self.step().commit_as(producer, outsider(group), self.topic, self.random.randrange(100), partition)

    def end_transaction(self, _):
        commits = self.random.random() < 0.6
        self.step(f"commits={commits}").end(self.producer(), commits)

    def take_over(self, _):
        self.transactional.append(self.step().init(self.producer()["transactional_id"]))

    def fetch(self, partition):
        offset, level = self.random.randrange(25), self.random.randrange(2)
        self.step(f"offset {offset} level {level}").fetch(self.topic, offset, partition, isolation_level=level)

    def list_offset(self, partition):
        timestamp = self.random.choice([LATEST, LATEST, EARLIEST, self.random.randrange(10_000)])
        level = self.random.randrange(2)
        self.step(f"timestamp {timestamp} level {level}").list_offset(
            self.topic, timestamp, partition, isolation_level=level
        )

    def commit(self, partition):
        self.step().commit(outsider(self.groups[0]), self.topic, self.random.randrange(100), partition)

    def read_offsets(self, _):
        is_stable = self.random.random() < 0.5
        group = self.random.choice(self.groups)
        self.step(f"stable={is_stable}").committed(group, self.topic, range(PARTITIONS), require_stable=is_stable)
