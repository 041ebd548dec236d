"""The checker of the racing writers, on legal histories and their nearest faulty neighbours."""

import re
from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import Event, History, Operation, make_header
from tenfold.chaos.selftest.services.cache.races.checker import COHERENT, check_races

MODES = ("none", "durable", "through", "around", "back")
STRICT = ("durable", "through", "around")


def check(mode, script, *, final=False, step_s=1, faults=(), cluster_events=()):
    """`;` separates steps, and `|` the operations of one step. `?` marks an unknown outcome, and `!` a failure.

    `*` marks a transaction.
    """
    operations = []
    for position, step in enumerate(script.split(";")):
        for text in step.split("|"):
            f, _, value = text.strip(" ?!*").partition(" ")
            outcome = "info" if "?" in text else "fail" if "!" in text else "ok"
            start_ns = position * step_s * 10**9
            fields = {"final": final, "shard": 1, "argument": "transaction" if "*" in text else None}
            operations.append(
                Operation(1, f, f"{mode}/1", outcome, 0, 0, start_ns, start_ns + 9, value or None, **fields)
            )
    history = History(make_header(1, {}, {}), operations, list(faults), 0)
    history.cluster_events = list(cluster_events)
    return check_races(history, Path())


@pytest.mark.parametrize(
    ("script", "wrong_in"),
    [
        ("cache-get; cache-put a; cache-get a; cache-delete; cache-get", ()),
        ("cache-put a; cache-put b; cache-get a", ("none", *STRICT)),
        ("cache-put a; cache-put b | cache-get a", ()),
        ("cache-put a; cache-delete; cache-get a", ("none", *STRICT)),
        ("cache-put a; cache-get", STRICT),
        ("cache-delete; cache-put a; cache-get", STRICT),
        ("cache-delete?; cache-put a; cache-get", ()),
        ("cache-put a?; cache-put b; cache-get b; cache-get a", ()),
        ("cache-put a?; cache-get a; cache-put b; cache-get a", ("none", *STRICT)),
        ("cache-put a; cache-put b?; cache-get a", ()),
        ("native-put a; cache-get a; native-delete; cache-get; cache-put b; native-get b", ()),
        ("native-put a; cache-put b; native-get a", ("none", *STRICT)),
        ("cache-put a; native-delete; cache-get a", ("none", *STRICT)),
        ("native-put a; native-get", STRICT),
        ("native-put a!; cache-get a", MODES),
        ("cache-put a!; cache-get a", MODES),
        ("cache-get a; cache-put a", MODES),
        ("cache-put a | store-put b; cache-get a; store-get a", ()),
        ("cache-put a | store-put b; cache-get a; store-get b", ("none", *STRICT)),
        ("cache-put a; store-put b; store-get a", MODES),
        ("cache-put a; cache-put b; store-get b; cache-get a", MODES),
        ("store-put a; cache-put b; store-get a; store-get b", ("none", *STRICT)),
        ("cache-put a; store-delete; cache-get a", MODES),
        ("cache-put a; store-delete; store-get a", MODES),
        ("cache-put a | store-delete; store-get a", ()),
        ("store-put a; cache-delete; store-get; cache-get a", MODES),
        ("cache-put a; store-get; cache-get a", ("none", *STRICT)),
    ],
)
def test_each_kind_of_database_is_held_to_its_own_promise(script, wrong_in):
    assert {mode for mode in MODES if check(mode, script).violations} == set(wrong_in)


@pytest.mark.parametrize(
    ("reads", "step_s", "result"),
    [
        ("store-get a; cache-get a", 11, "held"),
        ("store-get; cache-get a", 11, "violated"),
        ("store-get; cache-get a", 1, "not-exercised"),
        ("store-get; cache-get", 11, "not-exercised"),
    ],
)
def test_a_value_that_the_healed_cache_keeps_must_reach_the_store(reads, step_s, result):
    *_, row = check("back", f"cache-put a; {reads}", final=True, step_s=step_s).guarantees
    assert row.result == result


def succession(cause, term=2):
    """n1 leads until just after the second step, and then n2."""
    change_ns = 11 * 10**8
    return [
        Event(0, change_ns, "cluster", "fail", "led", node="n1", shard=1, term=1, occurred_ns=0),
        Event(0, change_ns, "cluster", "ok", "campaign", node="n2", shard=1, term=term, value=cause),
        Event(0, 9 * 10**9, "cluster", "ok", "led", node="n2", shard=1, term=term, occurred_ns=change_ns),
    ]


KILL = [Event(0, 11 * 10**8, "nemesis", outcome, "kill", node="n1") for outcome in ("invoke", "ok")]
STARVED = Event(0, 3 * 10**9, "cluster", "info", "starved", node="n1", occurred_ns=0, until_ns=3 * 10**9)


@pytest.mark.parametrize("write", ["cache-put b", "native-delete"])
@pytest.mark.parametrize(
    ("events", "faults", "read", "is_wrong"),
    [
        (succession("transfer"), [], "cache-get a", True),
        (succession("transfer"), [], "store-get a", False),
        (succession("pre-vote"), [], "cache-get a", False),
        (succession("transfer", term=3), [], "cache-get a", False),
        (succession("transfer"), KILL, "cache-get a", False),
        ([*succession("transfer"), STARVED], [], "cache-get a", False),
    ],
)
def test_write_back_may_lose_a_write_in_a_failure_but_not_in_a_planned_handover(write, events, faults, read, is_wrong):
    result = check("back", f"cache-put a; {write}; {read}", faults=faults, cluster_events=events)
    assert bool(result.violations) == is_wrong


@pytest.mark.parametrize(
    ("plain", "in_transaction", "missing_rounds", "result"),
    [
        ("cache-put a | store-put b | cache-get a", "store-put c* | cache-get b", 0, "held"),
        ("cache-put a | store-put b | cache-get a", "store-put c* | cache-get b", 1, "not-exercised"),
        ("cache-put a; store-put b | cache-get a", "store-put c* | cache-get b", 0, "not-exercised"),
        ("cache-put a | store-put b; cache-get b", "store-put c* | cache-get b", 0, "not-exercised"),
        ("cache-put a | store-put b | cache-get a", "store-put c*; cache-get c", 0, "not-exercised"),
    ],
)
def test_coherence_holds_only_after_enough_contention_of_every_kind(plain, in_transaction, missing_rounds, result):
    rounds = range(COHERENT.occasions_min - missing_rounds)
    script = ";".join(re.sub(r"\b[abc]\b", rf"\g<0>{number}", f"{plain}; {in_transaction}") for number in rounds)
    assert check("through", script).guarantees[1].result == result


def test_an_explanation_names_the_transaction_that_wrote_to_the_store():
    steps = [("cache-put", "a", None), ("store-put", "b", "transaction"), ("cache-get", "a", None)]
    operations = [
        Operation(1, f, "through/1", "ok", 0, 0, 10 * step, 10 * step + 9, value, argument=argument)
        for step, (f, value, argument) in enumerate(steps)
    ]
    (violation,) = check_races(History(make_header(1, {}, {}), operations, [], 0), Path()).violations
    assert "'b' was written to the store in a transaction" in violation
