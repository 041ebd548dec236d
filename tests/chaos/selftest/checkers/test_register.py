"""The register checker, on written histories and on random ones compared with a brute-force search."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.linearizability import Interval, find_linearization
from tenfold.chaos.selftest.checkers.register_model import (
    UncheckableHistory,
    check_durability,
    check_key,
    group_by_key,
)
from tenfold.chaos.selftest.checkers.register_proofs import may_remove, shrink_violation
from tests.chaos.selftest.checkers.register_histories import (
    corrupt_response,
    generate_history,
    is_linearizable,
    parse_story,
)


@pytest.mark.parametrize(
    ("story", "reason"),
    {
        "0-1 get - | 2-3 put a 7 | 4-5 cas b 7 9 | 6-7 cas c 7 !9 | 8-9 get b 9": "",
        "0-1 put a 5 | 2-3 put b 6 | 4-5 get a 5 | 6-7 get b 6": "no order",  # a stale read
        "0-1 put a 5 | 2-3 get -": "no order",
        "0-1 put a 5 | 2-3 put b 6 | 4-5 get a 7": "took effect twice",
        "0-1 put a 5 | 2-3 get z 6": "never written",
        "0-1 put a fail | 2-3 get a 6": "a failed write",
        "0-1 get a 5 | 2-3 put a 5": "no order",  # read before it was written
        "0-1 put a 6 | 2-3 put b 5": "no order",
        "0-3 put a 6 | 1-2 put b 6": "belongs to two writes",
        "0- put a | 1-2 put b 5 | 3-4 get b 5 | 5-6 get a 9": "",  # an unknown write may be observed late
        "0- put a | 1-2 put b 5 | 3-4 get a 9 | 5-6 get b 5": "no order",  # and does not come and go
        "1-2 put b 5 | 3-4 cas c 5 !7": "no order",  # another client has written version 7
        "0- put a | 1-2 put b 5 | 3-4 cas c 5 !7": "",
        "0- put a | 1-2 put b 5 | 3-4 cas c 5 !7 | 5-6 cas d 5 !8": "no order",
        "0-1 put a 5 | 2-5 cas b 5 6 | 3-4 cas c 5 7": "no order",
        "0-1 put a 5 | 2-3 put b 6 | 4-5 cas c 5 7": "no order",  # it passed over a write
        "0-1 put a 5 | 2-3 cas b 5 !5": "found the expected version",
        "0-1 put a 5 | 2-3 put b 6 | 4-5 cas c 6 !5": "no order",
        "0-1 put a 5 | 2-3 get - 5": "absent but returned a version",
        "0-1 put a 5 | 2-3 get a": "without a version",
        "0-1 put a 5 | 2-3 delete - 6 | 4-5 get - | 6-7 delete - 0 | 8-9 cas b 0 7": "",
        "0-1 put a 5 | 2-3 delete - 6 | 4-5 get a 5": "no order",
        "0-1 put a 5 | 2-3 delete - 0": "no order",
        "0-1 put a 5 | 2-5 delete - 6 | 3-4 delete - 7": "no order",  # both found the key
        "0-1 put a 5 | 2- put b | 3-6 delete - 6 | 4-5 delete - 8": "",
        "0- delete - | 1-2 put a 5 | 3-4 get -": "",
        "0- delete - | 1-2 put a 5 | 3-4 get - | 5-6 put b 7 | 7-8 get -": "no order",  # it took effect twice
    }.items(),
)
def test_written_histories_get_the_expected_verdict(story, reason):
    operations = parse_story(story)
    finding = check_key(operations)
    assert finding.verdict is (Verdict.VIOLATION if reason else Verdict.OK) and reason in finding.reason
    assert is_linearizable(operations) is not bool(reason), "brute force agrees"


@pytest.mark.parametrize(
    ("after", "lost"),
    {
        "10-11 get c 9 final": [],  # the others were overwritten
        "10-11 get a 5 final": ["b", "c"],
        "10-11 get z 9 final": ["c"],
        "10-11 get - final": ["a", "b", "c"],
        "6- put d | 7-8 put e fail | 7-9 cas f 1 !9 | 10-11 get c 9 final": [],
        "6- put d | 10-11 get d 12 final": [],  # an unknown write may be the last
        "10-11 get a 5": None,
    }.items(),
)
def test_the_final_read_decides_which_writes_are_lost(after, lost):
    durability = check_durability({"k": parse_story(f"0-1 put a 5 | 2-3 put b 7 | 4-5 put c 9 | {after}")})
    assert durability.acknowledged == 3 and [write.value for write, _ in durability.lost] == (lost or [])
    assert durability.unread == (["k"] if lost is None else [])


@pytest.mark.parametrize(
    ("after", "lost"),
    {
        "10-11 get - final": [],
        "10-11 get a 5 final": [6],
        "4-5 put b 7 | 6-7 delete - 0 | 10-11 get - final": [7],
        "4-5 put b 7 | 6- delete - | 10-11 get - final": [],
        "4-5 put b 7 | 6-7 delete - fail | 10-11 get - final": [7],
    }.items(),
)
def test_only_a_later_delete_explains_an_absent_key(after, lost):
    durability = check_durability({"k": parse_story(f"0-1 put a 5 | 2-3 delete - 6 | {after}")})
    assert [write.version for write, _ in durability.lost] == lost


def test_a_history_of_another_model_is_rejected():
    with pytest.raises(UncheckableHistory, match="written twice"):
        check_key(parse_story("0-1 put a 5 | 2-3 put a 6"))
    with pytest.raises(UncheckableHistory, match="enqueue"):
        group_by_key(parse_story("0-1 enqueue a 1"))


# -- random histories --------------------------------------------------------------------------------------------------

RANDOM_GENERATORS = st.integers(0, 2**32).map(random.Random)


@pytest.mark.long
@settings(max_examples=300)
@given(RANDOM_GENERATORS, st.integers(1, 6), st.integers(1, 4), st.sampled_from([0.0, 0.1, 0.3]), st.integers(0, 2))
def test_the_checker_agrees_with_brute_force(rng, size, overlap, unknown, damages):
    operations = generate_history(rng, size, overlap, unknown, deletes=rng.random() < 0.5)
    for _ in range(damages):
        corrupt_response(operations, rng)
    finding = check_key(operations)
    assert finding.verdict is (Verdict.OK if is_linearizable(operations) else Verdict.VIOLATION)
    assert damages or finding.verdict is Verdict.OK
    if finding.verdict is Verdict.VIOLATION:
        assert not is_linearizable(shrink_violation(operations, finding).operations), "what is left still proves it"


def test_a_long_history_takes_few_steps_and_a_stale_read_is_found():
    """The stale read is one that a deposed leader could serve."""
    operations = generate_history(random.Random(7), 600, 4, 0.003)
    assert check_key(operations, steps_max=100 * len(operations)).verdict is Verdict.OK
    reads = [
        operation
        for operation in operations
        if operation.f == "get" and operation.type == "ok" and operation.invoked > 400
    ]
    reads[60].value, reads[60].version = reads[0].value, reads[0].version
    proof = shrink_violation(operations, check_key(operations))
    assert len(proof.operations) <= 8 and reads[60] in proof.operations


@pytest.mark.long
@pytest.mark.parametrize("deletes", [False, True])
def test_a_long_history_with_many_unknown_writes_is_decided(deletes):
    operations = generate_history(random.Random(1), 2000, 4, 0.1, deletes=deletes)
    assert check_key(operations).verdict is Verdict.OK
    first, *_, last = (operation for operation in operations if operation.f == "get" and operation.version)
    last.value, last.version = first.value, first.version
    assert check_key(operations).operations == [last]


@settings(max_examples=100)
@given(RANDOM_GENERATORS)
def test_shrinking_never_makes_a_violation_of_a_correct_history(rng):
    operations = generate_history(rng, 20, 2, 0.2, deletes=True)
    for removed in rng.sample(operations, len(operations) - 1):
        rest = [operation for operation in operations if operation is not removed]
        if may_remove([removed], rest):
            operations = rest
            assert check_key(operations).verdict is Verdict.OK


# -- the search itself, on objects of the tests' own -------------------------------------------------------------------


@pytest.mark.parametrize("steps_max", [1, 10, 1000])
def test_the_search_is_unknown_beyond_its_step_limit(steps_max):
    """Eleven concurrent increments, each wanting to be the last: there are 11! orders."""

    def step(state, i):
        assert isinstance(state, int)
        return state + 1 if state == 10 else None

    outcome = find_linearization([Interval(i, 100 + i) for i in range(11)], step, 0, steps_max)
    assert outcome.verdict is (Verdict.UNKNOWN if steps_max < 11 else Verdict.VIOLATION)
    assert outcome.steps <= steps_max + 1


def test_the_cache_keeps_a_hopeless_search_short():
    """Ten concurrent operations of one effect each: 10! orders, but only 2**10 sets of them."""

    def step(state, i):
        assert isinstance(state, frozenset)
        return state | {i} if i < 10 else None

    outcome = find_linearization([Interval(i, 100) for i in range(10)] + [Interval(50, 101)], step, frozenset())
    assert outcome.verdict is Verdict.VIOLATION and outcome.steps < 20_000


def test_a_long_history_needs_no_recursion():
    outcome = find_linearization([Interval(2 * i, 2 * i + 1) for i in range(5_000)], lambda state, i: i, -1)
    assert outcome.verdict is Verdict.OK and outcome.steps == 5_000


@pytest.mark.parametrize("write_returned", [3, None])
@pytest.mark.parametrize(("write_called", "verdict"), [(1, Verdict.OK), (2, Verdict.VIOLATION)])
def test_a_return_precedes_a_call_at_the_same_position(write_called, write_returned, verdict):
    """A read, which returns at position 2, has seen a write."""

    def step(state, i):
        return "written" if i == 1 or state == "written" else None

    assert find_linearization([Interval(0, 2), Interval(write_called, write_returned)], step, "").verdict is verdict
