"""The checker of the racing writers, on legal histories and their nearest faulty neighbours."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import History, Operation, make_header
from tenfold.chaos.selftest.services.cache.races.checker import check_races

MODES = ("none", "durable", "through", "around", "back")
STRICT = ("durable", "through", "around")


def check(mode, script, *, final=False, step_s=1):
    """`;` separates steps, and `|` the operations of one step. `?` marks an unknown outcome, and `!` a failure."""
    operations = []
    for position, step in enumerate(script.split(";")):
        for text in step.split("|"):
            f, _, value = text.strip(" ?!").partition(" ")
            outcome = "info" if "?" in text else "fail" if "!" in text else "ok"
            start_ns = position * step_s * 10**9
            operations.append(
                Operation(1, f, f"{mode}/1", outcome, 0, 0, start_ns, start_ns + 9, value or None, final=final)
            )
    return check_races(History(make_header(1, {}, {}), operations, [], 0), Path())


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


def test_writes_that_do_not_overlap_are_no_race():
    assert check("through", "cache-put a; store-put b").guarantees[1].result == "not-exercised"
    assert check("through", "cache-put a | store-put b").guarantees[1].result == "held"


@pytest.mark.parametrize(
    ("script", "ending"),
    [
        ("cache-put a | store-put b | cache-get a; cache-get b", "races, and in 1 read during a write to the store"),
        ("cache-put a | store-put b; cache-get b", "races"),
    ],
)
def test_the_evidence_of_coherence_counts_the_reads_during_a_write(script, ending):
    (row,) = (row for row in check("through", script).guarantees if row.name == "coherent")
    assert row.result == "held" and row.evidence.endswith(ending)


def test_an_explanation_names_the_transaction_that_wrote_to_the_store():
    steps = [("cache-put", "a", None), ("store-put", "b", "transaction"), ("cache-get", "a", None)]
    operations = [
        Operation(1, f, "through/1", "ok", 0, 0, 10 * step, 10 * step + 9, value, argument=argument)
        for step, (f, value, argument) in enumerate(steps)
    ]
    (violation,) = check_races(History(make_header(1, {}, {}), operations, [], 0), Path()).violations
    assert "'b' was written to the store in a transaction" in violation
