"""Each kind of plain request must meet a transaction that has committed, and that one shard has yet to apply."""

import pytest

from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.services.kv import isolation
from tests.chaos.selftest.scenarios.simulation import simulate

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("position", "problem"),
    [(0, "gave None instead of b'new'"), (1, "gave b'new' instead of b'shipped'"), (3, "kv.scan"), (6, "draft")],
)
def test_keys_that_ignore_a_prepared_transaction_are_noticed(monkeypatch, position, problem):
    monkeypatch.setattr(isolation, "ROUNDS", [isolation.ROUNDS[position]])
    with inject_bug(CATALOGUE[isolation.ISOLATED.bug]):
        (violation,) = simulate("kv", isolation.work_on_orders, duration_s=1).violations
    assert problem in violation.text


def test_correct_code_passes_every_round():
    row = simulate("kv", isolation.work_on_orders, duration_s=16).row
    assert row.result == "held", row.evidence
