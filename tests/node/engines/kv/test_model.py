"""Compares the key-value machine with a model: batches, transactions, expiry, gets and scans, across restarts.

Hypothesis draws the long sequences. The quick tests run the same rules on tables of boundary cases.
"""

from itertools import product

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from tenfold.cluster.errors import Code
from tenfold.node.engines.kv.machine import decode, scan_records
from tenfold.node.replication.state_machine.horizon import read_horizon
from tenfold.proto.gen.kv_pb2 import KvCommand, KvCompare, KvOp, KvResult, KvTransaction
from tests.node.replication.state_machine.shard_world import (
    KvModel,
    ShardWorld,
    drawn_limits,
    increment,
    put,
    results_of,
    tiny,
)

KEYS = st.sampled_from([b"a", b"aa", b"ab", b"b", b"b\x00", b"\x00", b"\xff", b"\xff\xff", b"d", b"x"])
NUMBERS = [b"%d" % number for number in (2**63 - 1, -(2**63), 2**63)]
VALUES = st.one_of(
    st.sampled_from([*b"0 -7 007 +1 1_0".split(), b"", b" 1", b"1\n", "\u0663".encode(), *NUMBERS]),
    st.binary(max_size=40),
    st.just(b"v" * 5000),  # more than an answer takes
)
TTLS = st.sampled_from([0, 0, 1, 50, 1000])
DELTAS = st.sampled_from([0, 1, -1, 2**62, -(2**62), 2**63 - 1, -(2**63)])
VERSIONS = st.integers(0, 12)
WRITES = ("PUT", "DELETE", "INCREMENT", "COMPARE_AND_SET", "COMPARE_AND_DELETE")


@st.composite
def operation(draw, kinds=WRITES):
    kind = KvOp.Kind.Value(draw(st.sampled_from(kinds)))
    op = KvOp(kind=kind, key=draw(KEYS))
    if kind in (KvOp.PUT, KvOp.COMPARE_AND_SET):
        op.value = draw(VALUES)
    if kind in (KvOp.PUT, KvOp.COMPARE_AND_SET, KvOp.INCREMENT):
        op.ttl_ms = draw(TTLS)
    if kind in (KvOp.COMPARE_AND_SET, KvOp.COMPARE_AND_DELETE):
        op.expected_version = draw(VERSIONS)
    if kind == KvOp.INCREMENT:
        op.delta = draw(DELTAS)
    return op


def has_distinct_writes(ops):
    keys = [op.key for op in ops if op.kind != KvOp.GET]
    return len(keys) == len(set(keys))


BATCHES = st.lists(operation(), min_size=1, max_size=6).filter(has_distinct_writes)
PLAIN = st.lists(operation(("PUT",)), min_size=1, max_size=6).filter(has_distinct_writes)
BRANCHES = st.lists(operation((*WRITES, "GET", "GET")), max_size=5).filter(has_distinct_writes)
COMPARES = st.lists(
    st.builds(
        KvCompare, target=st.sampled_from(KvCompare.Target.values()), key=KEYS, version=st.integers(0, 2), value=VALUES
    ),
    max_size=2,
)


def evaluate(compare, model):
    value, version, _ = model.rows.get(compare.key, (None, 0, 0))
    return {
        KvCompare.VERSION_EQUAL: version == compare.version,
        KvCompare.VERSION_NOT_EQUAL: version != compare.version,
        KvCompare.VERSION_LESS: version < compare.version,
        KvCompare.VERSION_GREATER: version > compare.version,
        KvCompare.VALUE_EQUAL: value == compare.value,
        KvCompare.VALUE_NOT_EQUAL: value != compare.value,
    }[compare.target]


def first_error(results, read_bytes_max):
    """Return the code with which a transaction with these results ends."""
    read_bytes = 0
    for result in results:
        read_bytes += len(result.value)
        if result.code or read_bytes > read_bytes_max:
            return result.code or Code.INVALID_ARGUMENT
    return 0


class KvAgainstModel(RuleBasedStateMachine):
    world: ShardWorld
    model: KvModel

    @initialize(limits=drawn_limits())
    def begin(self, limits):
        self.world = ShardWorld(limits)
        self.model = KvModel()

    @rule(ops=st.one_of(BATCHES, PLAIN))
    def batch(self, ops):
        outcome = self.world.kv(KvCommand(ops=ops))
        assert outcome.code == Code.OK
        assert results_of(outcome, ops) == [self.model.operate(op, self.world.index, self.world.time_ms) for op in ops]

    @rule(key=KEYS, value=VALUES, ttl_ms=TTLS, is_current=st.booleans())
    def compare_and_set(self, key, value, ttl_ms, is_current):
        """Compare and set with the current version, as a client does, or with a wrong one."""
        expected = self.model.rows.get(key, (b"", 0, 0))[1] + (not is_current)
        op = KvOp(kind=KvOp.COMPARE_AND_SET, key=key, value=value, ttl_ms=ttl_ms, expected_version=expected)
        assert self.world.batch(op) == [self.model.operate(op, self.world.index, self.world.time_ms)]

    @rule(compares=COMPARES, then_ops=BRANCHES, else_ops=BRANCHES)
    def transaction(self, compares, then_ops, else_ops):
        for compare in compares:  # with a version near the one it has
            compare.version = max(0, self.model.rows.get(compare.key, (b"", 0, 0))[1] + compare.version - 1)
        command = KvCommand(transaction=KvTransaction(compares=compares, then_ops=then_ops, else_ops=else_ops))
        before = self.world.contents()["kv"]
        outcome = self.world.kv(command)
        succeeded = all(evaluate(compare, self.model) for compare in compares)
        rows = dict(self.model.rows)
        chosen = then_ops if succeeded else else_ops
        expected = [self.model.operate(op, self.world.index, self.world.time_ms) for op in chosen]
        error = first_error(expected, self.world.limits.scan_bytes_max)
        if error:
            self.model.rows = rows
            assert self.world.contents()["kv"] == before
            assert outcome.code == error
        else:
            assert outcome.code == Code.OK
            assert KvResult.FromString(outcome.body) == KvResult(ops=expected, succeeded=succeeded)

    @rule(passed_ms=st.sampled_from([0, 1, 49, 500, 2000]))
    def time_passes(self, passed_ms):
        self.world.time_ms += passed_ms

    @rule()
    def expire(self):
        """Apply pulses, as a leader proposes them, until none is due."""
        while self.world.applier.pulse_due(self.world.time_ms):
            self.world.pulse()
        self.model.expire(self.world.time_ms)

    @rule()
    def expire_and_leave_a_backlog(self):
        self.world.pulse(keys_max=1, expires_all=True)
        self.model.expire(self.world.time_ms)

    @rule()
    def restart(self):
        self.world.restart()

    @rule(
        start=st.one_of(st.just(b""), KEYS),
        end=st.one_of(st.just(b""), KEYS),
        limit=st.integers(0, 4),
        reverse=st.booleans(),
        keys_only=st.booleans(),
        count_only=st.booleans(),
    )
    def scan(self, start, end, **options):
        """Read all pages of a range."""
        rows = sorted((k, row) for k, row in self.model.rows.items() if start <= k and (not end or k < end))
        if options["reverse"]:
            rows.reverse()
        pages = list(self._pages(start, end, options))
        assert sum(page.count for page in pages) == len(rows)
        items = [item for page in pages for item in page.items]
        if options["count_only"]:
            assert items == []
        else:
            expected = [(k, b"" if options["keys_only"] else v, version, ms) for k, (v, version, ms) in rows]
            assert [(item.key, item.value, item.version, item.expires_ms) for item in items] == expected

    def _pages(self, start, end, options):
        limits = self.world.limits
        keys_max = limits.scan_count_keys_max if options["count_only"] else limits.scan_keys_max
        while True:
            page = self.world.scan(start=start, end=end, **options)
            uses_cached_counts = options["count_only"] and not (options["limit"] or options["reverse"])
            assert uses_cached_counts or page.count <= min(keys_max, options["limit"] or keys_max)
            assert len(page.items) <= 1 or page.ByteSize() <= limits.scan_bytes_max + 100
            assert page.count > 0 or not page.more or read_horizon(self.world.views["kv"])
            yield page
            if not page.more:
                return
            start, end = (start, page.next) if options["reverse"] else (page.next, end)

    @invariant()
    def matches_model(self):
        if not hasattr(self, "world"):
            return
        stored = {key: decode(record) for key, record in scan_records(self.world.views["kv"])}
        assert stored == {key: (version, ms, value) for key, (value, version, ms) in self.model.rows.items()}
        for key in (b"a", b"\xff"):
            value, version, expires_ms = self.model.rows.get(key, (b"", 0, 0))
            item = self.world.get(key)
            assert (item.value, item.version, item.expires_ms) == (value, version, expires_ms)


TestKvAgainstModel = pytest.mark.long(KvAgainstModel.TestCase)
TestKvAgainstModel.settings = settings(derandomize=True, deadline=None, max_examples=120, stateful_step_count=30)


def begun(**limits):
    comparison = KvAgainstModel()
    comparison.begin(tiny(**limits))
    return comparison


OPERATIONS = [
    put(b"a", b"new"),
    put(b"a", b"new", ttl_ms=50),
    increment(b"a", 0),
    increment(b"a", 1, ttl_ms=20),
    increment(b"a", -1, ttl_ms=50),
    KvOp(kind=KvOp.DELETE, key=b"a"),
    KvOp(kind=KvOp.COMPARE_AND_DELETE, key=b"a", expected_version=1),
    *(
        KvOp(kind=KvOp.COMPARE_AND_SET, key=b"a", expected_version=version, ttl_ms=ttl_ms)
        for version, ttl_ms in ((0, 0), (1, 0), (1, 20), (1, 50))
    ),
]


@pytest.mark.parametrize(
    "first",
    [put(b"b"), put(b"a", b"7", ttl_ms=50), put(b"a", b"+1"), *(put(b"a", number) for number in NUMBERS)],
    ids=["absent", "expiring", "text", "highest", "lowest", "too-high"],
)
def test_each_operation_matches_the_model_alone_and_in_a_transaction(first):
    for op, in_transaction in product(OPERATIONS, (False, True)):
        comparison = begun()
        comparison.batch([first])
        if in_transaction:
            comparison.transaction([], [op, KvOp(kind=KvOp.GET, key=b"a"), KvOp(kind=KvOp.GET, key=b"c")], [])
        else:
            comparison.batch([op])
        for passed_ms in (20, 30):
            comparison.matches_model()
            comparison.time_passes(passed_ms)
            comparison.expire()
        comparison.matches_model()


def test_each_comparison_matches_the_model():
    comparison = begun()
    comparison.batch([put(b"a")])
    for target, key, (version, value) in product(
        KvCompare.Target.values(), (b"a", b"absent"), ((0, b""), (1, b"other"), (2, b""))
    ):
        compare = KvCompare(target=target, key=key, version=version, value=value)
        comparison.transaction([compare], [increment(b"then", 1)], [increment(b"else", 1)])


@pytest.mark.parametrize("excess", [0, 1])
def test_a_transaction_reads_up_to_the_limit_of_an_answer(excess):
    comparison = begun(scan_bytes_max=100)
    comparison.batch([put(b"a", bytes(100 + excess))])
    comparison.transaction([], [put(b"b"), KvOp(kind=KvOp.GET, key=b"a")], [])
    assert bool(comparison.world.get(b"b").version) != bool(excess)


@pytest.mark.parametrize("has_backlog", [False, True])
def test_each_kind_of_scan_matches_the_model(has_backlog):
    comparison = begun(scan_keys_max=3, scan_count_keys_max=4, scan_bytes_max=100)
    comparison.batch([put(b"a", bytes(150)), put(b"b", bytes(30)), put(b"c", bytes(30)), put(b"e"), put(b"\xff")])
    comparison.batch([put(key, ttl_ms=1) for key in (b"\x00", b"aa", b"d", b"x")])
    if has_backlog:
        comparison.time_passes(1)
        comparison.expire_and_leave_a_backlog()
    ranges = [(b"", b""), (b"aa", b"x"), (b"b", b"b"), (b"x", b"a")]
    contents = [(False, False), (True, False), (False, True)]
    for (start, end), limit, reverse, (keys_only, count_only) in product(ranges, (0, 2), (False, True), contents):
        comparison.scan(start, end, limit=limit, reverse=reverse, keys_only=keys_only, count_only=count_only)
