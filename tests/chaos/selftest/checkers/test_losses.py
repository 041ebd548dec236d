"""The account of acknowledged writes after a power cut or a destroyed shard: verified, lost or unverified."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.checkers.delivery import SEND, check_delivery
from tenfold.chaos.selftest.checkers.losses import DESTROYED, explain_loss
from tenfold.chaos.selftest.checkers.register import check_registers
from tenfold.chaos.selftest.history import NEMESIS, Event
from tests.chaos.base.report.reports import register_history

POWER_CUT = Event(0, 5_500_000_000, NEMESIS, "ok", "power")


def history_with(story, *events):
    history = register_history(story)
    history.faults += events
    return history


@pytest.mark.parametrize(
    ("after_the_cut", "lost"),
    [
        pytest.param("8-9 put c 3", ["b"], id="a write gets an older version"),
        pytest.param("8-9 get a 1", [], id="a read is merely stale"),
        pytest.param("8-9 put c 6", [], id="nothing went back"),
    ],
)
def test_a_write_that_a_power_cut_rolled_back_is_lost_although_it_was_overwritten(after_the_cut, lost):
    story = f"0-1 put a 1 | 2-3 put b 5 | {after_the_cut} | 10-11 put d 9 | 12-13 get d 9 final"
    check = check_registers(history_with(story, POWER_CUT), Path())
    assert [write.value for write in check.lost_writes] == lost and check.result.acknowledged_lost == len(lost)


@pytest.mark.parametrize(("check", "write"), [(check_registers, "put"), (check_delivery, SEND)])
@pytest.mark.parametrize(("shard", "account"), [(1, ("violation", 2, 0)), (2, ("unknown", 0, 2))])
def test_unread_writes_are_lost_only_if_their_own_shard_was_destroyed(check, write, shard, account):
    history = history_with("0-1 put a.1 1 | 2-3 put a.2 2", Event(0, 10**10, NEMESIS, "info", DESTROYED, shard=shard))
    for operation in history.operations:
        operation.f = write
    result = check(history, Path()).result
    assert (result.verdict, result.acknowledged_lost, result.acknowledged_unverified) == account


@pytest.mark.parametrize(("destroyed_shard", "lost", "unverified"), [(1, 3, 0), (2, 1, 2)])
def test_a_rolled_back_write_of_an_unread_key_is_counted_once(destroyed_shard, lost, unverified):
    destroyed = Event(0, 10**10, NEMESIS, "info", DESTROYED, shard=destroyed_shard)
    result = check_registers(
        history_with("0-1 put a 1 | 2-3 put b 5 | 8-9 put c 3", POWER_CUT, destroyed), Path()
    ).result
    assert (result.acknowledged, result.acknowledged_lost, result.acknowledged_unverified) == (3, lost, unverified)
    assert result.verdict == "violation"


def test_a_loss_in_a_power_cut_is_called_expected_only_without_syncs():
    history = history_with("0-1 put a 1", POWER_CUT)
    assert explain_loss(history, lost_writes=1) == ""
    history.header.options["sync"] = False
    assert "--no-sync" in explain_loss(history, lost_writes=1) and explain_loss(history, lost_writes=0) == ""
