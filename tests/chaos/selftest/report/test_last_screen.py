"""The one screen of a run begins with its verdict, and says what was lost, and after which fault."""

import re
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from tenfold.chaos.base.outage import Outage, OutageCause
from tenfold.chaos.nemesis.faults.disk import WIPED_NOTE
from tenfold.chaos.nemesis.schedules.timeline import TIMELINE_START
from tenfold.chaos.selftest.checkers.disturbances import Disturbances
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.checkers.timeline import TimedFault
from tenfold.chaos.selftest.history import CLUSTER, INTERRUPTED, NEMESIS, Event
from tenfold.chaos.selftest.overlaps import withdraw_overlapping
from tenfold.chaos.selftest.report.cases import find_case
from tenfold.chaos.selftest.report.guarantee_table import undecided_lines
from tenfold.chaos.selftest.report.node_faults import count_faults, describe_preceding_faults, fault_bands
from tenfold.chaos.selftest.report.summary import format_summary
from tenfold.chaos.selftest.report.violations import explain_violations
from tenfold.chaos.selftest.verdict import check_history, claiming_only_exercised
from tests.chaos.base.report.reports import ReportReader, register_history, step, write_both

SECOND = 10**9
KEPT = "0-1 put a 1 | 8-9 get a 1 final"
LOST = "0-1 put a 1 | 2-3 put b 2 | 8-9 get a 1 final"
SERVICES = ("kv", "lock", "queue", "stream", "blob", "cache")
CORE = (*SERVICES[:-1], "redis")


def history_of(story, workloads=("kv",)):
    history = register_history(story)
    history.header.options = {"loads": list(workloads)}
    history.faults += [*step("kill-holder", "holder-1", 7.6), *step("blob-file-corruption", "n2", 12)]
    for operation in history.operations:
        operation.workload = "kv"
    return history


def check_of(story, workloads=("kv",)):
    return check_history(history_of(story, workloads), Path("history.jsonl"))


def last_screen(check):
    return format_summary(check, Path("out/report.md"))


def test_a_run_begins_with_its_verdict_and_ends_with_its_page():
    screen = last_screen(check_of(KEPT))
    assert re.search(r"\n  kv +ok .* 1 acknowledged, 0 lost\n  cluster +not exercised", screen)
    assert screen.startswith("verdict: ok") and screen.endswith("\nreport with charts: out/report.html")


@pytest.mark.parametrize(("workloads", "scope"), [(["kv"], "kv)"), (["kv", "redis"], "kv and cache)"), (CORE, "")])
def test_the_verdict_line_says_if_only_some_core_services_were_checked(workloads, scope):
    verdict = last_screen(check_of(KEPT, workloads)).splitlines()[0]
    assert verdict.partition("; of the six core services, the run checked only ")[2] == scope


@pytest.mark.parametrize("verbose", [False, True])
def test_only_a_verbose_run_prints_the_counters_and_the_guarantees_that_held(verbose):
    summary = format_summary(check_of(KEPT), verbose=verbose)
    assert ("kv-durable" in summary) == ("keys checked" in summary) == verbose


@pytest.mark.parametrize("services", [SERVICES, [*SERVICES, *(f"extension{number}" for number in range(20))]])
def test_a_run_that_passes_fits_the_screen_however_long_its_timeline_is(services):
    held = [Assessment(f"{service}-{name}", GuaranteeResult.HELD, 1, "") for service in services for name in "abc"]
    timeline = [TimedFault(0, "kill", "n1", ["n1"], second, second + 1, second) for second in range(100)]
    check = replace(check_of(KEPT), guarantees=held, timeline=timeline, low_confidence_reasons=["few faults"] * 9)
    assert len(last_screen(check).splitlines()) <= 40 and re.search(r"0\.0 s +1\.0 s +kill n1", last_screen(check))


def snapshot(node, shard, second):
    return Event(0, int(second * SECOND), CLUSTER, "info", "snapshots_installed", node=node, shard=shard)


def test_a_replica_that_differs_is_explained_by_its_own_last_recovery():
    history = history_of(KEPT)
    difference = Event(0, 8 * SECOND, CLUSTER, "fail", "compared", node="n3", shard=1, note="n3 differs")
    others = [snapshot("n3", 1, 2), snapshot("n2", 1, 5), snapshot("n3", 2, 6), snapshot("n3", 1, 9)]
    history.cluster_events = [*others, snapshot("n3", 1, 4), difference]
    check = check_history(history, Path("history.jsonl"))
    (witness,), (explanation,) = check.witnesses(), explain_violations(check)
    assert re.search(r"Recoveries of replicas: n3 installed a snapshot of shard 1 at [\d.]+ s\.$", explanation.faults)
    assert find_case(witness, check).recoveries == [snapshot("n3", 1, 4)]


def test_a_violation_names_the_snapshots_of_its_window_and_of_a_new_leader():
    history = history_of(KEPT)
    leaders = [
        Event(0, term * 3 * SECOND, CLUSTER, "info", "led", node=f"n{term}", shard=1, term=term) for term in (1, 2)
    ]
    relevant = [snapshot("n2", 1, 2), snapshot("n3", 1, 5)]
    history.cluster_events = [*leaders, *relevant, snapshot("n1", 1, 1), snapshot("n3", 2, 5), snapshot("n1", 1, 9)]
    witness = Witness("wrong", since_ns=4 * SECOND, seen_ns=8 * SECOND, shards=frozenset([1]))
    check = replace(check_of(KEPT), disturbances=Disturbances(history))
    assert find_case(witness, check).recoveries == relevant


def test_a_loss_names_its_calls_and_only_the_faults_of_nodes_between_them():
    screen = last_screen(check_of(LOST))
    assert re.search(r"kv +violation .* 1 lost", screen) and "low confidence" not in screen
    assert (
        "    1. at 3.0 s: put('k', 'b') -> version 2\n"
        "    2. at 9.0 s: final get('k') -> 'a', version 1\n"
        "    Seen at 9.0 s in shard 1, after the kill of n1 at 5.5 s, the only fault there since 2.0 s.\n"
    ) in screen.partition("kv-durable was violated")[2]


@pytest.mark.parametrize(
    ("story", "beginning"),
    [
        (LOST, "kv-durable was violated: An acknowledged write was lost: put by"),
        ("0-1 put a 1 | 2-3 put b 2 | 4-5 get a 1 | 8-9 get b 2 final", "Key k is not linearizable: no order"),
    ],
)
def test_an_explanation_does_not_repeat_its_headline(story, beginning):
    assert beginning in " ".join(last_screen(check_of(story)).split())


def test_a_group_explains_its_violation_with_its_own_faults():
    group = check_of(LOST)
    screen = last_screen(replace(group, faults=(), witnesses=list, groups={"first": group}))
    assert "(group first)" in screen and "after the kill of n1" in screen


def test_a_service_that_broke_a_guarantee_of_the_cluster_is_not_ok():
    screen = last_screen(replace(check_of(KEPT), blamed_services={"kv": "nodes-clean"}))
    assert re.search("kv +violation +broke nodes-clean.* 1 acknowledged; see the violation", screen)


def test_a_request_that_failed_in_a_rolling_restart_is_shown():
    history = history_of("0-1 put a 1 | 6-7 put b 2 | 8-9 get a 1 final")
    history.header.options["faults"] = ["rolling"]
    history.faults = step("roll", "n3", 5, 8)
    failed = history.operations[1]
    failed.type, failed.error, failed.version = "fail", "UNAVAILABLE", None
    screen = last_screen(check_history(history, Path()))
    assert re.search("kv +violation", screen) and "during the restart of n3: put('k', 'b') -> failed" in screen


def test_a_request_that_failed_in_a_rolling_restart_leaves_the_verdict_of_its_workload_as_released():
    history = history_of("0-1 put a 1 | 6-7 put b 2 | 8-9 get a 1 final", ["kv", "blob"])
    history.header.options["faults"] = ["rolling"]
    failed = history.operations[1]
    failed.type, failed.error, failed.version = "fail", "UNAVAILABLE", None
    check = check_history(history, Path())
    assert (check.result.verdict, check.result.loads["kv"].verdict) == ("violation", "ok")
    assert re.search("kv +violation", last_screen(check))


def test_a_single_call_does_not_rule_out_later_faults():
    witness = Witness("it expired early", history_of(KEPT).operations[:1], guarantee="kv-expires")
    assert "Then came the kill of n1" in last_screen(check_of(KEPT).with_findings([witness], [], lost=0))


def test_a_failed_sequence_is_printed_as_python_and_on_request_all_of_them():
    witnesses = [Witness("differs", (), name, [f"await {name}()"], program=f"import {name}") for name in "ab"]
    check = check_of(KEPT).with_findings(witnesses, [], lost=0)
    assert "\n    await a()\n" in format_summary(check)
    assert "import b" in format_summary(check, verbose=True) and "import b" not in format_summary(check)


@pytest.mark.long
def test_every_service_gets_an_explanation_however_many_guarantees_fail():
    story = [f"step\n{number}" for number in range(100)]
    witnesses = [
        Witness(f"{service}\nlost x", story=story, guarantee=f"{service}-{number}", seen_ns=8 * SECOND)
        for service in SERVICES
        for number in range(20)
    ]
    check = check_of(KEPT, CORE).with_findings(witnesses, ["a question"] * 50, lost=0)
    screen = last_screen(check)
    for service in SERVICES:
        assert re.search(
            rf"{service}-0 was violated: .*lost x\n    1\. .*\n(    .*\n)+    100\. .*\n.*kill of n1", screen
        )
    assert "cache-19" in screen and "-1 was violated" not in screen and "redis" not in screen


def test_the_stories_of_one_bug_do_not_displace_that_of_another():
    def witness(guarantee, name):
        return Witness("differs", (), name, [f"await {name}()"], guarantee=guarantee, program=f"await {name}()")

    witnesses = [
        *(witness("kv-fault-transparent", f"kv{number}") for number in range(12)),
        witness("lock-fair", "lock"),
    ]
    details = format_summary(check_of(KEPT).with_findings(witnesses, [], lost=0), verbose=True).partition("Stories")[2]
    assert details.index("await kv0()") < details.index("await lock()") < details.index("await kv1()")


def on_two_shards(history):
    """Shard 1 is on n1, whose kill gives it a new leader. Shard 2 is elsewhere, and has one of its own."""
    history.header.cluster["replicas"] = {"1": ["n1", "n2", "n3"], "2": ["n2", "n3", "n4"]}
    history.faults += [*step("pause", "n4", 6), *step("resume", "n4", 6.5)]
    for shard, term, node, seconds in [(1, 1, "n1", 0), (1, 2, "n2", 6), (2, 1, "n4", 0), (2, 2, "n3", 7)]:
        fields = {"node": node, "shard": shard, "term": term, "occurred_ns": seconds * SECOND}
        history.cluster_events = [*history.cluster_events, Event(0, 20 * SECOND, CLUSTER, "ok", "led", **fields)]
    return check_history(history, Path())


def test_a_story_has_only_the_faults_and_the_changes_of_leader_of_its_shard():
    assert (
        "Seen at 9.0 s in shard 1, after the kill of n1 at 5.5 s, the only fault there since 2.0 s. "
        "Change of leader: shard 1 from n1 to n2 at 6.0 s.\n"
    ) in last_screen(on_two_shards(history_of(LOST)))


@pytest.mark.parametrize(
    ("cases", "sentence"),
    [
        (
            [{"since_ns": 0, "seen_ns": 9 * SECOND}, {"since_ns": 0, "seen_ns": SECOND}],
            "No fault of a node was involved",
        ),
        ([{"since_ns": 30 * SECOND, "seen_ns": 31 * SECOND, "has_fresh_data": True}], "none had occurred since 30.0 s"),
        ([{"since_ns": 0, "seen_ns": 9 * SECOND, "needs_no_fault": True}], "No fault was involved"),
        ([{"since_ns": 0, "seen_ns": 5.6 * SECOND, "shards": {2}}], "until then; 1 had hit only other shards"),
    ],
)
def test_a_story_says_so_if_the_bug_showed_without_a_fault(cases, sentence):
    witnesses = [Witness("wrong", guarantee="kv-scan", **case) for case in cases]
    screen = last_screen(on_two_shards(history_of(KEPT)).with_findings(witnesses, [], lost=0))
    assert sentence in screen and "kill of n1" not in screen.partition("Violations")[2]


def test_rows_that_a_violation_has_left_undecided_share_a_line():
    held = [Assessment(f"kv-{name}", GuaranteeResult.HELD, 1, "") for name in ("retry-safe", "atomic")]
    rows = withdraw_overlapping([*held, Assessment("kv-fault-transparent", GuaranteeResult.VIOLATED, 1, "wrong")])
    assert undecided_lines(rows) == ["kv-retry-safe, kv-atomic: undecided beside the violation"]


def test_an_undecided_guarantee_is_named_even_if_the_run_passes():
    doubt = Assessment("nodes-clean", GuaranteeResult.UNDECIDED, 1, "n1 logged a timeout")
    assert "nodes-clean: undecided; n1 logged a timeout" in last_screen(replace(check_of(KEPT), guarantees=[doubt]))


def test_the_verdict_counts_the_guarantees_that_the_table_of_services_counts():
    check = check_of(KEPT)
    transparent = Assessment("kv-fault-transparent", GuaranteeResult.HELD, 1, "")
    screen = last_screen(claiming_only_exercised(replace(check, guarantees=[*check.guarantees, transparent])))
    held, missed = map(int, re.search(r"kv +ok +(\d+) held, (\d+) not exercised", screen).groups())
    assert f"with {held} of {held + missed} workload guarantees exercised" in screen


def test_a_wiped_disk_of_an_interrupted_run_is_not_said_never_to_have_run():
    history = history_of(KEPT)
    history.header.options["faults"] = ["wipe"]
    wipe = [msgspec.structs.replace(event, note=WIPED_NOTE) for event in step("kill", "n3", 8)]
    history.faults += [*wipe, Event(0, 13 * SECOND, NEMESIS, "fail", INTERRUPTED)]
    summary = format_summary(check_history(history, Path()))
    assert "wiped disk of n3" in summary and "never ran" not in summary


@pytest.mark.parametrize(
    ("since_s", "seen_s", "ending"),
    [
        (1, 2, "No fault of a node was involved: none had occurred until then."),
        (1, 25, "after 2 faults: the kill of n1 at 10.0 s; the pause of n2 at 20.0 s."),
        (13, 19, "after the kill of n1 at 10.0 s, the only fault since 10.0 s."),
        (15, 19, "with no fault since 15.0 s. The data may be older than the kill of n1 at 10.0 s."),
        (None, 25, "The last fault before that was the pause of n2 at 20.0 s."),
    ],
)
def test_the_faults_before_a_violation(since_s, seen_s, ending):
    kill = FaultPeriod("kill", "n1", "", 10 * SECOND, 12 * SECOND, recovered_ns=14 * SECOND)
    pause = FaultPeriod("pause", "n2", "", 20 * SECOND, 21 * SECOND)
    assert describe_preceding_faults([kill, pause], since_s and since_s * SECOND, seen_s * SECOND).endswith(ending)


def test_the_page_opens_with_the_violation_the_clients_and_the_faults_of_nodes(tmp_path):
    write_both(tmp_path, history_of(LOST), check_of(LOST))
    report = ReportReader(tmp_path / "report.html")
    titles = ["Violations", "What the clients experienced", "Faults of the nodes", "Lost writes", "The proof"]
    assert re.findall("<h2>(.*?)</h2>", report.source)[:5] == titles
    top = report.text.partition(titles[1])[0]
    assert re.search(r"(?s)Acknowledged writes2, 1 lost.*Violationskv-durable was violated.*after the kill", top)
    lanes = {lane["label"]: [bar["label"] for bar in lane["spans"]] for lane in report.data["charts"][3]["lanes"]}
    assert lanes == {"n1": ["kill"], "n2": ["blob file corruption"], "n3": []}
    assert "holder" not in str(report.data)
    assert '<details open=""><summary>kv: ' in report.source and "<details><summary>cluster: " in report.source


def test_the_count_of_faults_names_lost_disks_and_changes_of_the_members():
    steps = [("kill", ""), ("kill", "its disk is deleted"), ("refill", ""), ("add", ""), ("kill", "permanently")]
    steps += [("remove", ""), ("drain", ""), ("remove", "")]
    counted = count_faults([FaultPeriod(kind, "n1", note, 0, SECOND) for kind, note in steps])
    assert counted == "1 kill, 1 wiped disk, 1 cluster expansion, 1 destroyed node, 2 node removals, 1 drain"


def starved_check(seconds, event="starved"):
    history = history_of(KEPT)
    history.cluster_events = [Event(0, seconds * SECOND, CLUSTER, "info", event, occurred_ns=0)]
    return check_history(history, Path())


def test_an_overloaded_host_is_named_once_at_the_top():
    lines = [line for line in enumerate(last_screen(starved_check(7)).splitlines()) if "overload" in line[1]]
    assert [number for number, _ in lines] in ([1], [2]) and "for 50% of the run" in lines[0][1]
    assert "overload" not in last_screen(starved_check(0))
    assert "for 50% of the run" in last_screen(starved_check(7, "contended"))


def test_no_time_is_negative_and_the_charts_begin_with_the_timeline(tmp_path):
    history = history_of(LOST)
    history.faults.insert(0, Event(0, 5 * SECOND, NEMESIS, "ok", TIMELINE_START))
    check = check_history(history, Path())
    page = write_both(tmp_path, history, check)
    for text in (last_screen(check), (tmp_path / "report.md").read_text(), page.text):
        assert "2.0 s before the timeline" in text and "kill of n1 at 0.5 s" in text
        assert not re.search(r"-\d+\.\d+ s", text)
    assert page.data["start"] + page.data["shift"] == 0


def test_the_faults_of_a_zone_share_one_band_with_its_name():
    kills = [FaultPeriod("kill", node, "zone:a", SECOND, 2 * SECOND) for node in ("n1", "n4")]
    timed = [FaultPeriod("pause", node, "", 5 * SECOND, 6 * SECOND, entry=0) for node in ("n2", "n5")]
    faults = [*kills, FaultPeriod("kill", "n1", "", 3 * SECOND, 4 * SECOND), *timed]
    bands = fault_bands(faults, [TimedFault(0, "pause", "zone:b", ["n2", "n5"], 5, 6, 5)])
    assert [band.label for band in bands] == ["kill zone a", "kill n1", "pause zone b"]


def test_the_outage_of_the_clients_that_no_fault_hit_comes_first():
    own = [Outage(at, 6, [1], [], OutageCause.CLIENTS_CUT_OFF, "cut off", zone="a") for at in (0, 10, 20, 30)]
    check = check_of(KEPT)
    result = msgspec.structs.replace(check.result, max_unavailable_ms=2400)
    check = replace(check, result=result, outages=[*own, Outage(40, 2.4, [1], [], OutageCause.ELECTION, "everyone")])
    assert re.search(
        r"longest outage +2\.4 s, for the clients that were not.*\n +at 40\.0 s, everyone\n  other outages ",
        last_screen(check),
    )
