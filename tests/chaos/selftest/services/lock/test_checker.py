"""The output of `chaos check` and the report for a lock history."""

import json
import re
import sys
from pathlib import Path

import pytest

from tenfold.chaos.base.report.plots import NO_PLOT
from tenfold.chaos.base.report.terminal import render_text
from tenfold.chaos.cli import app
from tenfold.chaos.selftest.checkers.result import Result
from tenfold.chaos.selftest.history import read_history
from tenfold.chaos.selftest.services.lock.checker import check_history
from tenfold.chaos.selftest.services.lock.checks.killed_holders import OrphanedLock
from tenfold.chaos.selftest.services.lock.pictures.report import expiry_section, plot_expiries
from tenfold.client.cli.output import run_app
from tests.chaos.selftest.services.lock.script import Script

LOCK_FIELDS = "acquisitions stale_tokens_accepted overlaps expiry_ms expired commit_ms read_ms names_checked"
LOCK_FIELDS += " waiters_checked violations holder_kills"
LOCK_FIELDS += " deaths_checked freed_late freed_excused late_ms fault_kinds skipped lock_waits"
TWO_HOLDS = "take A 5; release A 6; free 6; take B 9; release B 10; free 10; fault invoke pause-holder holder-1;"
VALID = f"{TWO_HOLDS} write 5 20; write 9 21; read 9.21 21"


@pytest.mark.parametrize(
    ("story", "code", "verdict", "expected_text"),
    [
        (VALID, 0, "ok", "with 1 of 11 workload guarantees exercised"),
        (
            f"{TWO_HOLDS} write 9 20; write 5 21; read 5.21 21",
            1,
            "violation",
            "fence: seat: register accepted '5.21' with token 5 after '9.20' with 9",
        ),
        (f"{TWO_HOLDS} write 5 20; write 9 21; read 5.20 20", 1, "violation", "lost: "),
        (f"{TWO_HOLDS} write 5 20", 2, "unknown", "no final read"),
        ("a:ask A; granted a 5", 2, "unknown", "no lock acquisition was observed"),  # no feed
        ("", 2, "unknown", "no lock acquisition was observed"),
        (
            "leads n1 4; heard n1; holder 7; 100 take A 5; injected kill-holder holder-7; 3000 lag 1500; 4000 free 9",
            2,
            "unknown",
            "too busy to determine why",
        ),
    ],
)
def test_the_verdict(
    story: str, code: int, verdict: str, expected_text: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "h.jsonl"
    path.write_bytes(Script(workload="lock", skipped={"clock": "no library"}).play(story).to_bytes())
    assert run_app(app, ["check", str(path), "--json"]) == code
    result = json.loads(capsys.readouterr().out)
    assert list(result) == [*Result.__struct_fields__, *LOCK_FIELDS.split(), "guarantees", "outages"]
    assert (result["verdict"], result["skipped"], result["weak"]) == (verdict, ["clock"], True)
    if story == VALID:
        assert (result["acquisitions"], result["acknowledged"], result["faults"]) == (2, 2, 1)
        assert result["expiry_ms"] is None and result["fault_kinds"] == {"pause-holder": 1}
    assert run_app(app, ["check", str(path)]) == code
    output = capsys.readouterr().out
    assert output.startswith(f"verdict: {verdict}") and "clock: not possible on this machine" in output
    assert run_app(app, ["check", str(path), "--verbose"]) == code and expected_text in capsys.readouterr().out


@pytest.mark.long
def test_the_report_has_a_plot_if_matplotlib_is_installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    orphans = [OrphanedLock("holder-1", "l", 500, float(ms), ms > 3, 0, 0, 0, 500) for ms in range(6)]
    warnings: list[str] = []
    plot_expiries([1.0], orphans, tmp_path, warnings.append)
    assert not warnings and re.search("without failover +2 ", render_text(expiry_section([1.0], orphans)))
    svg = (tmp_path / "expiry.svg").read_text()
    assert "<svg" in svg and svg.count("LineCollection") + svg.count("line2d") > 4
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    plot_expiries([1.0], orphans, tmp_path, warnings.append)
    assert warnings == [NO_PLOT]


@pytest.mark.parametrize(
    ("story", "verdict"),
    [
        ("a:ask A; granted a 5; release A 6; b:ask B; granted b 9", "ok"),
        ("a:ask A; granted a 5; b:ask B; granted b 9; release A 10", "violation"),
        ("a:ask A", "unknown"),
    ],
)
def test_locks_without_a_change_feed_are_judged_by_their_replies(story: str, verdict: str, tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    path.write_bytes(Script().play(f"{story}; write 9 21; read 9.21 21").to_bytes())
    assert check_history(read_history(path), path, has_feed=False).result.verdict == verdict
