"""The checker allows what a specification allows, and nothing else."""

from contextlib import nullcontext

import pytest

from tenfold.chaos.selftest.sequences.conformance import Conformance, Difference, Request
from tenfold.chaos.selftest.sequences.leaders import POLL_S, Leaders
from tenfold.chaos.selftest.services.cache.specification import CacheSpecification
from tenfold.chaos.selftest.services.kv.specification import KeysSpecification
from tenfold.chaos.selftest.specification import Call
from tenfold.proto.gen.node_pb2 import ReplicaStatus

KEY = "{a}key"


def keys():
    return Conformance(KeysSpecification({"{a}": 1}))


def check(conformance, name, *arguments, reply, at=(0, 0), led_s=None, **keywords):
    call = Call(*at, reply) if led_s is None else Call(*at, reply, lambda since, until: led_s)
    conformance.check(Request(name, arguments, keywords), call)


def entry(value, version):
    return {"value": value, "version": version, "ttl": None, "stale_ms": 0}


def outcome(is_allowed):
    return nullcontext() if is_allowed else pytest.raises(Difference)


@pytest.mark.parametrize(
    ("count", "at", "led_s", "is_allowed"),
    [
        (0, (9, 9.5), None, False),
        (0, (9, 10), None, True),
        (1, (13, 30), None, True),
        (1, (13.2, 13.3), None, False),
        (1, (60, 61), 10, True),
        (1, (60, 61), 12, False),
    ],
    ids=["early", "slow-reply", "within-margin", "late", "no-leader", "late-despite-outage"],
)
def test_a_timer_is_never_early_and_late_only_by_the_margin_and_the_time_without_a_leader(count, at, led_s, is_allowed):
    conformance = keys()
    check(conformance, "put", KEY, b"", ttl=10, reply=1, at=(0, 2))
    with outcome(is_allowed):
        check(conformance, "count", reply=count, at=at, led_s=led_s)


def test_an_expired_key_does_not_return():
    conformance = keys()
    check(conformance, "put", KEY, b"", ttl=1, reply=1)
    check(conformance, "count", reply=0, at=(1, 1))
    with pytest.raises(Difference):
        check(conformance, "count", reply=1, at=(1, 1))


@pytest.mark.parametrize(("versions", "is_allowed"), [([9, 9], True), ([9, 10], False), ([5], False)])
def test_a_version_that_no_reply_has_shown_is_higher_and_then_stays(versions, is_allowed):
    conformance = keys()
    check(conformance, "put", KEY, b"1", reply=5)
    check(conformance, "increment", KEY, reply=2)
    with outcome(is_allowed):
        for version in versions:
            check(conformance, "get", KEY, reply=entry(b"2", version))


@pytest.mark.parametrize(
    ("numbers", "is_allowed"), [([1, 2, 3], True), ([1, 102, 103], True), ([101, 202], False), ([101, 2], False)]
)
def test_a_write_with_an_unknown_outcome_takes_effect_at_most_once(numbers, is_allowed):
    conformance = keys()
    conformance.add_unknown(Request("increment", [KEY, 100], {}), 0)
    with outcome(is_allowed):
        for number in numbers:
            check(conformance, "increment", KEY, reply=number)


def test_a_difference_has_the_allowed_and_the_actual_reply():
    conformance = keys()
    check(conformance, "put", KEY, b"new", reply=5)
    with pytest.raises(Difference) as raised:
        check(conformance, "get", KEY, reply=entry(b"old", 5))
    assert (raised.value.allowed, raised.value.actual) == (entry("new", 5), entry("old", 5))


@pytest.mark.parametrize(
    ("pause_s", "status", "has_led"),
    [
        (POLL_S, lambda number: {"term": 1}, True),
        (10 * POLL_S, lambda number: {"term": 1}, False),
        (POLL_S, lambda number: {"term": number // 4}, False),
        (POLL_S, lambda number: {"term": 1, "last_index": 1}, False),
    ],
    ids=["steady", "starved", "elections", "no-commits"],
)
def test_only_a_leader_that_answers_and_commits_makes_time_count(pause_s, status, has_led):
    now_s = 0
    leaders = Leaders(lambda: now_s)
    for number in range(20):
        now_s = number * pause_s
        leaders.note(ReplicaStatus(shard=1, **status(number)))
    assert leaders.led_s([1], 0, now_s) == pytest.approx(16 * POLL_S if has_led else 0)


@pytest.mark.parametrize(
    ("terms", "is_allowed"),
    [(lambda step: [1], False), (lambda step: [1 + (step > 8)], True), (lambda step: [1, 2][: 1 + (step > 8)], True)],
    ids=["one-leader", "failover", "deposed-leader-still-answers"],
)
def test_a_cache_may_forget_a_value_only_if_its_shard_may_have_changed_leader(terms, is_allowed):
    now_s = 0
    leaders = Leaders(lambda: now_s)
    for step in range(20):
        now_s = step * POLL_S
        for term in terms(step):
            leaders.note(ReplicaStatus(shard=1, term=term))
    conformance = Conformance(CacheSpecification(0, {0: {"write": "none", "bytes_max": 0, "ttl_ms": 0, "jitter": 0}}))
    check(conformance, "put", KEY, b"1", reply=None, at=(2, 2))
    check(conformance, "get", KEY, reply=None, at=(3, 3))
    later = Call(now_s, now_s, has_kept_leaders=lambda since, until: leaders.has_kept_leaders([1], since, until))
    with outcome(is_allowed):
        conformance.check(Request("get", [KEY], {}), later)
