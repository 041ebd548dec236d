"""The list-append checker, on the known anomalies and on random executions compared with a brute-force search."""

import itertools
import random
from pathlib import Path

import pytest

from tenfold.chaos.selftest.checkers.dependency_graph import Isolation
from tenfold.chaos.selftest.checkers.list_append import Plan, check_lists
from tenfold.chaos.selftest.history import History, HistoryError, Operation, make_header
from tests.chaos.selftest.checkers.fault_stories import history_with_faults


def transaction(start, end, plan, lists, outcome="ok", final=False):
    times = start, end, start * 10**9, end * 10**9
    return Operation(start, "transaction", "lists", outcome, *times, str(plan), final=final, lists=lists)


def parse(story):
    """`0-3 x=12 y= x+3 z- fail` reads x as [1, 2] and y as absent, appends 3 to x, deletes z, and fails."""
    operations = []
    for span, *words in map(str.split, story.split("|")):
        reads, appends, deletes = ([word for word in words if word[1] == sign] for sign in "=+-")
        plan = Plan(
            [word[0] for word in reads], {word[0]: int(word[2:]) for word in appends}, [word[0] for word in deletes]
        )
        outcome = words[-1] if words[-1] in ("fail", "info") else "ok"
        lists = [list(map(int, word[2:])) for word in reads]
        operations.append(transaction(*map(int, span.split("-")), plan, lists, outcome, "final" in words))
    return operations


def check(operations, isolation=Isolation.SERIALIZABLE):
    return check_lists(History(make_header(1, {}, {}), operations, [], 10**12), Path(), isolation=isolation)


STORIES = {
    "serial": ("0-1 x= x+1 | 2-3 x=1 x+2 y+3 | 4-5 x=12 y=3", ""),
    "late unknown commit": ("0-1 x+1 y+2 info | 2-3 x= y= | 4-5 x=1 y=2", ""),
    "absent before and after": ("0-9 x= | 1-2 x+1 | 3-4 x=1 x- | 5-6 x=", ""),
    "unknown delete": ("0-1 x+1 | 2-3 x- info | 4-5 x=1 | 6-7 x= final", ""),
    "dirty write": ("0-2 x+1 y+2 | 1-3 x+3 y+4 | 4-5 x=13 y=42", "T1 changed x before T2 did"),
    "aborted read": ("0-1 x+1 fail | 2-3 x=1", "from a transaction that failed"),
    "invented element": ("0-1 x=1", "had not been appended"),
    "duplicate": ("0-1 x+1 | 2-3 x=11", "appended only once"),
    "two orders": ("0-7 x+1 | 1-6 x+2 | 2-3 x=1 | 4-5 x=21", "and another x as [2, 1]"),
    "circular reads": ("0-2 y=2 x+1 | 1-3 x=1 y+2", "that T1 saw"),
    "fractured read": ("0-3 x+1 y+2 info | 1-2 x=1 y=", "T2 read y before T1 changed it"),
    "lost update": ("0-2 x= x+1 | 1-3 x= x+2 | 4-5 x=12", "T2 read x before T1 changed it"),
    "long fork": ("0-7 x+1 | 1-6 y+2 | 2-5 x=1 y= | 3-4 x= y=2", "T4 read x before T1"),
    "stale read": ("0-1 x+1 | 2-3 y+2 | 4-5 y+3 | 6-7 x=", "T1 ended before T2 began"),
    "unrepeatable read": ("0-5 x= x=1 | 1-2 x+1 | 3-4 x-", "as absent and then x as [1]"),
    "absent in between": ("0-7 x= y=2 | 1-2 x+1 y+2 | 3-4 y+3 x-", "break"),
    "never absent together": ("0-1 x+1 | 2-9 x= y= z= | 3-4 y+2 x- | 5-6 z+3 y-", "break"),
    "deleted key returns": ("0-1 x+1 | 2-3 x- info | 4-5 x= | 6-7 x=1", "break"),
    "lost append": ("0-1 x+1 | 2-3 x- fail | 4-5 x= final", "lost: the acknowledged append"),
    "lost delete": ("0-1 x+1 | 2-3 x- | 4-5 x=1 final", "lost: the acknowledged delete"),
}


@pytest.mark.parametrize(("story", "reason"), STORIES.values(), ids=STORIES)
def test_what_both_levels_forbid(story, reason):
    for isolation in Isolation:
        violations = check(parse(story), isolation).violations
        assert reason in violations[0] if reason else not violations


@pytest.mark.parametrize(("final_read", "account"), [("x=", ("violation", 1, 1)), ("x=1", ("unknown", 0, 2))])
def test_a_commit_with_an_unread_list_is_either_lost_or_unverified(final_read, account):
    checked = check(parse(f"0-1 x+1 y+2 | 2-3 y+3 | 4-5 {final_read} final"))
    result = checked.result
    assert (result.verdict, result.acknowledged_lost, result.acknowledged_unverified) == account
    assert checked.undecided == ["the lists of 2 commits were not read at the end"]


def test_only_snapshot_isolation_allows_write_skew():
    operations = parse("0-2 x= y= x+1 | 1-3 x= y= y+2")
    assert [bool(check(operations, isolation).violations) for isolation in Isolation] == [True, False]


@pytest.mark.parametrize("story", ["0-1 x+1 | 2-3 x+1", "0-1 x+1 info | 2-3 x-", "0-1 x+1 | 2-3 x- | 4-5 x+2"])
def test_a_history_that_hides_its_order_is_rejected(story):
    with pytest.raises(HistoryError):
        check(parse(story))


@pytest.mark.parametrize(
    ("story", "results"),
    [
        ("0-1 x+1 | 4-5 x=1 final", ["held", "not-exercised"]),
        ("0-1 x+1 | 4-6 x=1 | 5-7 x+2", ["undecided", "held"]),
    ],
)
def test_a_guarantee_holds_only_with_its_occasion(story, results):
    history = history_with_faults(parse(story), "2-3 kill n1")
    assert [row.result for row in check_lists(history, Path(), isolation=Isolation.SNAPSHOT).guarantees] == results


def apply(plan, state):
    appended = {key: [*state.get(key, []), element] for key, element in plan.appends.items()}
    return state | appended | {key: [] for key in plan.deletes}


def execute_with_snapshots(rng, count):
    """Return transactions and their plans. Each reads at its start, and of two writers the first to commit wins."""
    clock, state, written_at, running, finished = itertools.count(), {}, {}, [], []
    uncreated, created = list("abc"), []
    while len(finished) < count:
        now = next(clock)
        if len(running) + len(finished) < count and rng.random() < 0.5:
            keys = rng.sample("xy", rng.randrange(2)) + ([uncreated.pop()] if uncreated and rng.random() < 0.4 else [])
            plan = Plan(rng.sample("xyabc", 2), dict.fromkeys(keys, now), [created.pop()] if created else [])
            running.append((now, plan, [state.get(key, []) for key in plan.reads]))
        elif running:
            start, plan, lists = running.pop(rng.randrange(len(running)))
            commits = all(written_at.get(key, -1) < start for key in plan.written_keys)
            if commits:
                state = apply(plan, state)
                written_at |= dict.fromkeys(plan.written_keys, now)
            outcome = rng.choice(["ok" if commits else "fail"] * 5 + ["info"])
            created += [key for key in plan.appends if key in "abc" and outcome == "ok"]
            finished.append((transaction(start, now, plan, lists, outcome), plan))
    final = Plan(list("xyabc"), {})
    finished.append((transaction(next(clock), next(clock), final, [state.get(key, []) for key in final.reads]), final))
    return sorted(finished, key=lambda pair: pair[0].invoked)


def has_serial_order(remaining, state):
    ends = [op.completed for op, _ in remaining if op.type == "ok"]
    return not ends or any(
        has_serial_order([pair for pair in remaining if pair[0] is not op], apply(plan, state))
        for op, plan in remaining
        if op.invoked < min(ends) and op.type != "fail"
        if op.type == "info" or op.lists == [state.get(key, []) for key in plan.reads]
    )


@pytest.mark.long
def test_random_executions_get_the_verdict_of_a_brute_force_search():
    verdicts = set()
    for seed in range(1000):
        executed = execute_with_snapshots(random.Random(seed), 7)
        operations = [operation for operation, _ in executed]
        assert not check(operations, Isolation.SNAPSHOT).violations, seed
        is_serializable = has_serial_order(executed, {})
        assert bool(check(operations).violations) != is_serializable, seed
        verdicts.add(is_serializable)
    assert verdicts == {True, False}
