"""The bank checker, on a history of two transfers with one thing changed at a time."""

from pathlib import Path

import pytest

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.bank import ACCOUNTS, check_bank, find_long_waits
from tenfold.chaos.selftest.history import History, Operation, Recorder, make_header, read_history
from tenfold.chaos.selftest.workloads.generic.bank import CONTENDED_TRANSFERS_PER_CLIENT, BankWorkload
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext
from tenfold.cluster.errors import Code, TenfoldError
from tests.chaos.selftest.checkers.fault_stories import history_with_faults

MOVED = "0-1 account-0:-20 account-1:20"


def snapshot(first="100:0", second="100:0"):
    return " ".join(f"{account}:{[first, second, *['100:0'] * 6][index]}" for index, account in enumerate(ACCOUNTS))


GOOD = {
    "transfer": ("transfer", MOVED, "ok"),
    "refused": ("transfer", "0-2 account-0:-900 account-1:900", "fail"),
    "read": ("read", snapshot("80:1", "120:1"), "ok"),
    "ledger": ("ledger", "0-1", "ok"),
    "messages": ("ledger", "0-1", "ok"),
    "last": ("read", snapshot("80:1", "120:1"), "ok"),
}


@pytest.mark.parametrize(
    ("changes", "violations"),
    [
        ({}, []),
        ({"transfer": ("transfer", MOVED, "info")}, []),
        ({"read": ("read", snapshot(), "ok")}, ["account-0 shows 0 transfers, but 1", "account-1 shows 0"]),
        ({"read": ("read", snapshot("80:1", "100:1"), "ok")}, ["all accounts is 780"]),
        ({"read": ("read", "account-0:80:3", "ok")}, ["account-0 shows 3 transfers, but 1 were acknowledged and 2"]),
        ({"read": ("read", snapshot("80:1", "120:1").partition(" ")[2], "ok")}, ["all accounts lacks account-0"]),
        ({"read": ("read", "", "ok")}, ["found no account"]),
        ({"messages": ("ledger", "0-1 0-1", "ok")}, ["ledger and messages differ: ['0-1']"]),
        (
            {"ledger": ("ledger", "0-1 0-2", "ok"), "messages": ("ledger", "0-1 0-2", "ok")},
            ["was refused but appears in", "the ledger implies"],
        ),
        (
            {"ledger": ("ledger", "", "ok"), "messages": ("ledger", "", "ok")},
            ["missing from ledger", "missing from messages", "the ledger implies"],
        ),
        ({"refused": ("transfer", MOVED, "fail")}, ["was acknowledged, but its retry was refused"]),
        ({"refused": ("transfer", "0-2 account-2:-2 account-3:2", "fail")}, ["the payer had the funds"]),
        ({"refused": ("transfer", "0-2 account-1:-120 account-3:120", "fail")}, ["the payer had the funds"]),
        ({"refused": ("transfer", "0-2 account-0:-81 account-3:81", "fail")}, []),
        (
            {
                "transfer": ("transfer", MOVED, "info"),
                "refused": ("transfer", "0-2 account-1:-120 account-3:120", "fail"),
            },
            [],
        ),
        ({"read": ("read", None, "fail")}, ["read ended with INTERNAL"]),
    ],
)
def test_each_kind_of_violation_is_reported(changes, violations):
    check = check_with(changes)
    without_violation = Verdict.OK if check.result.acknowledged else Verdict.UNKNOWN
    assert check.result.verdict is (Verdict.VIOLATION if violations else without_violation), check.violations
    assert len(check.violations) == len(violations), check.violations
    assert not [part for part, line in zip(violations, check.violations, strict=True) if part not in line], (
        check.violations
    )


@pytest.mark.parametrize(
    ("reads", "violation"),
    [
        (["account-0:100:0", "account-0:95:1", "account-0:75:2"], ""),
        (["account-0:80:1", snapshot("80:1", "120:1")], ""),
        (["account-0:999999:1"], "cannot have produced"),
        (["account-0:90:1"], "cannot have produced"),
        (["account-0:93:1"], "cannot have produced"),  # It shows the transfer that never commits.
        ([snapshot("81:1", "119:1")], "cannot have produced"),
        ([snapshot("80:1", "120:1"), snapshot()], "fewer in a later read"),
        (["account-0:80:1", "account-0:95:1"], "both the balances 80 and 95"),
    ],
)
def test_reads_beside_transfers_of_unknown_outcome_must_be_possible(reads, violation):
    transfers = [MOVED, "1-1 account-0:-5 account-1:5", "2-1 account-0:-7 account-1:7"]
    steps = {transfer: ("transfer", transfer, "info") for transfer in transfers}
    steps |= {read: ("read", read, "ok") for read in reads}
    steps |= {"ledger": ("ledger", "0-1 1-1", "ok"), "last": ("read", snapshot("75:2", "125:2"), "ok")}
    violations = check_with(steps, base={}).violations
    assert violation in violations[0] if violation else not violations


def test_concurrent_snapshots_agree_on_the_order_of_transfers():
    other = snapshot().replace("2:100:0", "2:99:1").replace("3:100:0", "3:101:1")
    values = {"transfer": [MOVED, "1-1 account-2:-1 account-3:1"], "read": [snapshot("80:1", "120:1"), other]}
    operations = [Operation(0, f, "bank", "ok", 0, 1, 0, 1, value) for f in values for value in values[f]]
    (violation,) = check_bank(History(make_header(1, {}, {}), operations, [], 1), Path()).violations
    assert "each of two snapshots" in violation


def test_a_stale_read_is_proved_by_the_transfer_that_it_misses():
    witness, _ = check_with({"read": ("read", snapshot(), "ok")}).witnesses()
    assert [(operation.f, operation.value) for operation in witness.operations] == [
        ("transfer", MOVED),
        ("read", snapshot()),
    ]


def test_balances_that_were_not_read_at_the_end_are_undecided():
    check = check_with({"last": ("read", None, "info")})
    assert (check.result.verdict, check.undecided) == (
        Verdict.UNKNOWN,
        ["the accounts were not read at the end"],
    )


@pytest.mark.parametrize(("name", "violations"), [("1-1", 0), ("0-2", 1)])
def test_an_optimistic_bank_may_refuse_a_transfer_that_was_planned_before_a_change(name, violations):
    refused = ("transfer", f"{name} account-0:-2 account-1:2", "fail")
    assert len(check_with({"refused": refused}, is_optimistic=True).violations) == violations


@pytest.mark.parametrize(("failures", "violations"), [(4, 0), (9, 1)])
def test_most_transfers_are_answered_after_healing(failures, violations):
    outcomes = [("info", "UNAVAILABLE")] * failures + [("ok", None)] * (10 - failures)
    transfers = [
        Operation(0, "transfer", "bank", type, 0, 1, 0, 4 * 10**9, MOVED, error=error, final=True)
        for type, error in outcomes
    ]
    assert len(check_bank(History(make_header(1, {}, {}), transfers, [], 10**10), Path()).violations) == violations


@pytest.mark.parametrize(("stall", "is_violation"), [("1-5 stall", False), ("1-3.5 stall", True)])
def test_a_long_wait_is_undecided_if_the_test_process_stood_still_for_most_of_it(stall, is_violation):
    transfer = Operation(0, "transfer", "bank", "ok", 0, 1, 0, 6 * 10**9, MOVED, final=True)
    check = check_bank(history_with_faults([transfer], stall), Path())
    assert (bool(check.violations), "too busy" in check.undecided[0]) == (is_violation, not is_violation)


@pytest.mark.parametrize(("read_s", "is_violation"), [(0.25, False), (0.09, True)])
def test_a_long_wait_is_undecided_if_a_read_without_rivals_is_slow_too(read_s, is_violation):
    """Starved or distant nodes need over a second for each contended transfer, without any deadlock."""
    transfer = Operation(0, "transfer", "bank", "ok", 0, 1, 0, 6 * 10**9, MOVED, final=True)
    times_ns = 7 * 10**9, round((7 + read_s) * 1e9)
    read = Operation(0, "read", "bank", "ok", 2, 3, *times_ns, snapshot("80:1", "120:1"), final=True)
    check = check_bank(History(make_header(1, {}, {}), [transfer, read], [], 10**10), Path())
    assert (bool(check.violations), "without rivals" in check.undecided[0]) == (is_violation, not is_violation)


def check_with(changes, base=GOOD, **options):
    operations = []
    for index, (name, (f, value, type)) in enumerate((base | changes).items()):
        error = ("INTERNAL" if f == "read" else "CONDITION_FAILED") if type == "fail" else None
        times = (2 * index, 2 * index + 1, 2 * index * 1000, 2 * index * 1000 + 1000)
        operations.append(
            Operation(index, f, name, type, *times, value, error=error, final=f == "ledger" or name == "last")
        )
    return check_bank(History(make_header(1, {}, {}), operations, [], 99_000), Path(), **options)


@pytest.mark.parametrize(
    ("others_s", "type", "waited_s", "violations"),
    [
        ([], "ok", 5, False),
        ([], "ok", 6, True),
        ([1.1, 2.2, 3.3, 4.4, 5.5], "ok", 6, True),  # progress only after timeouts: a deadlock
        ([index / 2 for index in range(1, 12)], "ok", 6, False),
        ([index / 2 for index in range(1, 20)], "fail", 10, True),  # starvation
    ],
)
def test_contention_is_distinguished_from_deadlock_and_starvation(others_s, type, waited_s, violations):
    spans = [(0, waited_s, type), *((index - 0.1, index, "ok") for index in others_s)]
    transfers = [
        Operation(0, "transfer", "bank", type, 0, 1, int(start_s * 1e9), int(end_s * 1e9), MOVED)
        for start_s, end_s, type in spans
    ]
    assert len(list(find_long_waits(transfers))) == violations


@pytest.mark.parametrize(("error", "violations"), [("CONDITION_FAILED", 0), ("TRANSACTION_CONFLICT", 1)])
def test_a_late_refusal_for_insufficient_funds_is_not_starvation(error, violations):
    others = [Operation(0, "transfer", "bank", "ok", 0, 1, 0, index * 500_000_000, MOVED) for index in range(1, 10)]
    refused = Operation(0, "transfer", "bank", "fail", 0, 1, 0, 5_200_000_000, MOVED, error=error)
    assert len(list(find_long_waits([refused, *others]))) == violations


@pytest.mark.parametrize(("error", "violations"), [("CONDITION_FAILED", 0), ("TRANSACTION_CONFLICT", 1)])
def test_refusals_of_other_transfers_for_insufficient_funds_are_progress(error, violations):
    ends_ns = [index * 500_000_000 for index in range(1, 12)]
    others = [Operation(0, "transfer", "bank", "fail", 0, 1, ns - 1, ns, MOVED, error=error) for ns in ends_ns]
    waiting = Operation(0, "transfer", "bank", "ok", 0, 1, 0, 6 * 10**9, MOVED)
    assert len(list(find_long_waits([waiting, *others]))) == violations


async def test_a_transfer_that_cannot_be_planned_after_healing_is_recorded_as_failed(tmp_path):
    class UnreadableBank:
        async def plan(self, *arguments, deadline_s):
            raise TenfoldError(Code.DEADLINE_PASSED)

    with Recorder(tmp_path / "h.jsonl", make_header(1, {}, {})) as recorder:
        workload = BankWorkload(WorkloadContext(recorder, [], 1, 1, 1.0), lambda client: UnreadableBank())
        await workload._contend(0, UnreadableBank())
    outcomes = [(operation.type, operation.error) for operation in read_history(tmp_path / "h.jsonl").operations]
    assert outcomes == [("fail", "DEADLINE_PASSED")] * CONTENDED_TRANSFERS_PER_CLIENT
