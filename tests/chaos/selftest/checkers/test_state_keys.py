"""A difference between replicas says what the key stores, and which faults touched its shard."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.checkers.replicas import find_disagreements
from tenfold.chaos.selftest.history import Event
from tenfold.chaos.selftest.report.violations import explain_violations
from tenfold.chaos.selftest.verdict import check_history
from tenfold.node.engines.database.pages import PAGE_KEY, PAGE_PREFIX
from tenfold.node.engines.lock import records
from tenfold.node.engines.stream import keys
from tenfold.proto.gen.explain_pb2 import StateFingerprint
from tests.chaos.selftest.checkers.fault_stories import SECOND_NS, history_with_faults


@pytest.mark.parametrize(
    ("key", "description"),
    [
        ("kv/dé\n".encode(), r"the key 'é\n'"),
        (b"kv/d\xff\0", "the key 0xff00"),
        (b"session/" + (24577).to_bytes(8) + (92).to_bytes(8), "result of request 92 of the client session 24577"),
        (b"feed/" + (7).to_bytes(8), "record of log entry 7"),
        (b"lock/" + records.HOLDER_PREFIX + b"jobs\0" + records.CLAIM_KEY.pack(9, 1), "a holder of the lock 'jobs'"),
        (b"lock/" + records.WAITER_PREFIX + b"jobs\0" + bytes(24), "a waiter for the lock 'jobs'"),
        (b"lock/" + records.LEASE_PREFIX + (255).to_bytes(8), "the lease ff"),
        (b"stream/" + keys.group_prefix(keys.OFFSET, "billing") + b"t", "offset of the consumer group 'billing'"),
        (b"txn/" + PAGE_PREFIX + PAGE_KEY.pack(12), "page 12 of the SQLite database"),
        (b"other/\x01name\0", "an internal record that mentions 'name' (key 0x016e616d6500)"),
    ],
)
def test_a_key_is_described_in_words(key, description):
    fingerprints = {"n1": StateFingerprint(keys=[key], value_hashes=[1]), "n2": StateFingerprint()}
    (difference,) = find_disagreements(1, 5, fingerprints)
    assert f"{description} is missing on n2" in difference


@pytest.mark.parametrize(
    ("values", "start", "problem"),
    [
        ([0, 0, 1], "n3 differs from n1 and n2", "exists on n3, but not on the others"),
        ([0, 1, 1], "n1 differs from n2 and n3", "is missing on n1"),
        ([1, 2, 1], "n2 differs from n1 and n3", "has another value on n2"),
        ([1, 2, 3], "n1 and n2 differ", "has different values"),
        ([1, 1, 0, 0], "n1 and n3 differ", "is missing on n3"),
    ],
)
def test_the_replica_that_differs_from_the_others_is_named(values, start, problem):
    fingerprints = {
        f"n{number}": StateFingerprint(keys=[b"other/key"], value_hashes=[value]) if value else StateFingerprint()
        for number, value in enumerate(values, 1)
    }
    (difference,) = find_disagreements(1, 5, fingerprints)
    assert difference.startswith(start) and problem in difference


def test_a_difference_is_not_blamed_on_a_fault_of_another_shard():
    history = history_with_faults([], "5-6 kill n2; 7-8 pause n3", loads=["kv"])
    history.header.cluster.update(shards=2, replicas={"0": ["n1"], "1": ["n1", "n2"], "2": ["n1", "n3"]})
    history.cluster_events = [Event(0, 30 * SECOND_NS, "cluster", "fail", "compared", shard=1, note="they differ")]
    (explanation,) = explain_violations(check_history(history, Path()))
    assert "kill of n2" in explanation.faults and "pause" not in explanation.faults
