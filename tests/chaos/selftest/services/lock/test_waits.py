"""The wait for the lock of a holder that a timeline hit is split by what the history shows."""

from pathlib import Path

import msgspec
import pytest

from tenfold.chaos.selftest.history import parse_history
from tenfold.chaos.selftest.report.summary import format_summary
from tenfold.chaos.selftest.verdict import check_history
from tests.chaos.base.report.reports import write_both
from tests.chaos.selftest.services.lock.script import Script

HOLDS = "leads n1 1; holder 5; take A 5 {}; 300 renew A; holder 0; 500 next:ask B"
"""The TTL is one second, so 800 ms of it are left at the fault."""
KILLED = "500 fault invoke kill-holder holder-5 entry=0; fault ok kill-holder holder-5 entry=0"
PAUSED = "500 fault invoke pause-holder holder-5 entry=0"
FAILOVER = "injected kill n1; 1700 leads n2 2 n1 400"


def check_of(*story, kind="kill-holder", holds="", **entry):
    script = Script(loads=["lock"], strict_timing=False, timeline=[{"kind": kind, "at_s": 0.5, **entry}])
    script.play("; ".join([HOLDS.format(holds), *story]))
    history = parse_history(script.to_bytes().split(b"\n"))
    return history, check_history(history, Path("history.jsonl"))


def passes_at(milliseconds):
    return f"{milliseconds} held B 9000; {milliseconds + 20} granted next 9000 {milliseconds + 500}"


@pytest.mark.parametrize(
    ("story", "holds", "parts"),
    [
        ([passes_at(1330)], "", (800, 0, 0, 50)),
        ([FAILOVER, passes_at(2530)], "", (800, 1200, 0, 50)),
        ([FAILOVER, "2520 free 8000", passes_at(2830)], "delay_ms=300", (800, 1200, 300, 50)),
        pytest.param([FAILOVER, passes_at(3500)], "", (800, 1200, 0, 1020), id="a late expiry is not called TTL"),
        pytest.param([passes_at(900)], "", (400, 0, 0, 20), id="an early one has a shorter TTL"),
        pytest.param([passes_at(1330)], "delay_ms=300", (800, 0, 50, 0), id="a delay that was not kept"),
        pytest.param(
            ["injected kill n1; 1700 census A/5/800 leader=n2; 1900 leads n2 2 n1 400", passes_at(2530)],
            "",
            (800, 1200, 0, 50),
            id="a census reaches the new leader before a poll",
        ),
        pytest.param(
            ["1200 leads n2 2 n1 600", passes_at(1400)], "", (800, 120, 0, 0), id="slow polls do not shorten the TTL"
        ),
        pytest.param(["510 injected kill n3", passes_at(1330)], "", (800, 0, 0, 50), id="a follower dies"),
        pytest.param(
            ["600 injected partition n1; 1800 leads n2 2 n1 1500", passes_at(2530)],
            "",
            (800, 1200, 0, 50),
            id="a partitioned leader still claims to lead",
        ),
        pytest.param(
            [passes_at(1330), "1400 injected kill n1; 2600 leads n2 2 n1 1400"], "", (800, 0, 0, 50), id="later"
        ),
    ],
)
def test_the_parts_add_up_to_the_wait(story, holds, parts):
    (wait,) = check_of(KILLED, *story, holds=holds)[1].result.lock_waits
    assert (msgspec.structs.astuple(wait.parts), wait.wait_ms) == (parts, sum(parts))
    assert wait.elections == (["n1 to n2"] if parts[1] else [])


@pytest.mark.parametrize(
    ("story", "outcome", "note"),
    [
        (["800 fault ok pause-holder holder-5 entry=0; 810 renew A"], "kept", "the holder resumed before"),
        ([passes_at(1330), "2000 fault ok pause-holder holder-5 entry=0; write 5 0 holder"], "passed-on", "refused"),
        (["3000 lag 20"], "not-seen", "nobody was seen to get the lock"),
    ],
)
def test_what_became_of_the_lock_of_a_paused_holder(story, outcome, note):
    _, check = check_of(PAUSED, *story, kind="pause-holder")
    assert [wait.outcome for wait in check.result.lock_waits] == [outcome] and note in format_summary(check)


def test_the_lock_of_a_zone_has_passed_on_although_its_observer_was_cut_off_too():
    cut = "500 fault invoke partition-holder holder-5 zone=a"
    story = (
        cut,
        "1290 invoke release lease=A attempt=1",
        "1350 granted next 9000 1850",
        "3000 fault ok partition-holder holder-5",
        "3100 held B 9000",
    )
    (wait,) = check_of(*story)[1].result.lock_waits
    assert (wait.zone, wait.entry, wait.outcome, wait.wait_ms) == ("a", None, "passed-on", 850)


def test_a_holder_without_a_lock_leaves_the_run_undecided():
    _, check = check_of("release A 6; free 6", "600 fault invoke kill-holder holder-5 entry=0")
    assert "kill-holder at 0.6 s had no effect: holder-5 had no lock" in check.undecided


def test_a_holder_without_a_lock_is_no_doubt_if_it_only_shares_the_loss_of_its_zone():
    story = "release A 6; free 6", "600 fault invoke kill-holder holder-5 entry=0"
    assert not any("had no effect" in line for line in check_of(*story, optional=True)[1].undecided)


def test_the_terminal_and_both_reports_show_the_parts(tmp_path):
    history, check = check_of(KILLED, FAILOVER, passes_at(2530))
    write_both(tmp_path, history, check)
    screen = "\n".join(format_summary(check).splitlines()[-38:])
    for text in (screen, *(path.read_text() for path in tmp_path.glob("report.*"))):
        assert all(cell in text for cell in ("2.05 s", "0.80 s of 1 s", "1.20 s", "leader n1 to n2"))
