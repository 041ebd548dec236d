"""Compares the key-value machine with a model: batches, transactions, expiry, gets and scans, across restarts."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from tenfold.cluster.errors import Code
from tenfold.node.engines.kv.machine import decode, scan_records
from tenfold.node.replication.state_machine.horizon import read_horizon
from tenfold.proto.gen.kv_pb2 import KvCommand, KvCompare, KvOp, KvResult, KvTransaction
from tests.node.replication.state_machine.shard_world import KvModel, ShardWorld, drawn_limits, results_of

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
