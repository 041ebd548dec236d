"""The figures by zone, and the cause of an outage of a zone's clients, from histories that are written by hand."""

import io

import msgspec

from tenfold.chaos.base.outage import headline_outages
from tenfold.chaos.base.report.page import render
from tenfold.chaos.base.report.terminal import render_text
from tenfold.chaos.selftest.checkers.outage_causes import explain_outages
from tenfold.chaos.selftest.checkers.outages import measure_silences
from tenfold.chaos.selftest.checkers.timeline import LockWait, WaitOutcome
from tenfold.chaos.selftest.checkers.zones import ZONE_WRITE, measure_zones
from tenfold.chaos.selftest.history import CLUSTER, NEMESIS, Recorder, make_header, parse_history
from tenfold.chaos.selftest.report.zones import zones_section
from tenfold.cluster.topology import parse_topology

ZONES = {"n1": "a", "n2": "b", "n3": "<c>", "n4": "a"}
VOTERS = ["n1", "n2", "n3"]
SECOND_NS = 1_000_000_000


def history_of(*groups):
    """Each group has events, which are their time in seconds, process, type, name and fields."""
    topology = msgspec.to_builtins(parse_topology(ZONES.values(), "a:b=2ms,a:<c>=30ms,b:<c>=70ms"))
    header = make_header(1, {"topology": topology}, {"zones": ZONES, "replicas": {"1": VOTERS}})
    events = sorted((event for group in groups for event in group), key=lambda event: event[0])
    times_ns = iter(round(event[0] * SECOND_NS) for event in events)
    file = io.BytesIO()
    recorder = Recorder(file, header, lambda: next(times_ns), start=0, buffered=False)
    for _, process, outcome, name, fields in events:
        recorder.record(process, outcome, name, **fields)
    return parse_history(file.getvalue().split(b"\n"))


def writes(zone, at_s, ms, leader, count=3, outcome="ok"):
    for number in range(count):
        sent_s = at_s + number * 0.3
        fields = {
            "zone": zone,
            "shard": 1,
            "node": leader,
            "voters": [VOTERS],
            "occurred_ns": round(sent_s * SECOND_NS),
        }
        yield sent_s + ms / 1000, CLUSTER, outcome, ZONE_WRITE, fields | {"error": None if leader else "UNREACHABLE"}


def fault(name, undoing, nodes, start_s, end_s, **fields):
    for node in nodes:
        yield start_s, NEMESIS, "invoke", name, {"node": node, **fields}
        yield start_s + 0.01, NEMESIS, "ok", name, {"node": node}
        yield end_s, NEMESIS, "invoke", undoing, {"node": node}
        yield end_s + 0.5, NEMESIS, "ok", undoing, {"node": node}


def cut_a(start_s, end_s):
    links = [link for inner in ("n1", "n4") for outer in ("n2", "n3") for link in ((inner, outer), (outer, inner))]
    return fault("partition-zone", "join", ["n1", "n4"], start_s, end_s, links=links, client_zones=["a"])


def zones_of(history, lock_waits=()):
    return measure_zones(history, measure_silences(history), lock_waits)


def calm():
    return [*writes("a", 1, 3, "n1"), *writes("b", 1, 6, "n1"), *writes("<c>", 1, 35, "n1")]


def test_a_dead_zone_raises_the_minimum_and_has_no_clients():
    during = [*writes("a", 7, 72, "n2"), *writes("<c>", 5.1, 1500, "n2", count=1), *writes("<c>", 7, 143, "n2")]
    zones = zones_of(history_of(calm(), fault("kill", "restart", ["n1", "n4"], 5, 10), during))
    assert [(zone.write_ms, zone.minimum_ms) for zone in zones.values()] == [(35, 32), (3, 2), (6, 4)]
    (loss,) = zones["<c>"].losses
    assert (loss.lost_zone, loss.loss, loss.acknowledged, loss.longest_wait_ms) == ("a", "dead", 4, 1500)
    assert [msgspec.structs.astuple(latency) for latency in loss.latencies] == [("b", 143, 140, 4)]
    assert (zones["a"].acknowledged, zones["a"].losses) == (3, [])


def test_the_wait_of_the_other_zones_is_the_outage_and_not_one_slow_write():
    waits = [
        *writes("b", 5.1, 900, "n2", count=1),
        *writes("<c>", 5.2, 3000, "n2", count=1),
        *writes("b", 6.3, 5, "n2", count=8),
    ]
    history = history_of(calm(), fault("kill", "restart", ["n1", "n4"], 5, 10), waits)
    (outage,) = explain_outages(history)
    zones = zones_of(history)
    assert {zones[name].losses[0].longest_wait_ms for name in ("b", "<c>")} == {1000 * outage.duration_s} == {900}


def test_a_zone_is_lost_only_while_all_its_nodes_are():
    kills = [*fault("kill", "restart", ["n1"], 5, 7), *fault("kill", "restart", ["n4"], 8, 10)]
    zones = zones_of(history_of(calm(), kills, writes("b", 5.5, 70, "n2")))
    assert not zones["b"].losses and zones["b"].write_ms == 6


def test_the_reports_show_a_zone_that_was_cut_off():
    own = [*writes("a", 5.1, 4000, None, 1, "fail"), *writes("a", 9.5, 600, "n2", count=1)]  # The last follows the cut.
    history = history_of(calm(), cut_a(5, 10), own, writes("b", 7, 74, "n2"))
    wait = LockWait(None, "partition-holder", 5.02, "holder-3", "x", 1, 2000, WaitOutcome.PASSED_ON, 3400, zone="a")
    zones = zones_of(history, [msgspec.structs.replace(wait, late_write_refused=True)])
    assert zones["a"].losses[0].longest_wait_ms == 5000
    page = render(zones_section(zones))
    assert "<c>" not in page and "a to b 2 ms" in page and "74 ms (70)" in page and ">fails<" in page
    for text in (page, render_text(zones_section(zones))):
        assert all(cell in text for cell in ("35 ms (32)", "a cut off", "0 of 1 ok", "within 3.4 s", "refused"))


def test_the_wait_of_a_cut_off_zone_is_an_outage_of_its_own_clients_only():
    def put(process, zone, sent_s, done_s, outcome="ok", error=None):
        yield sent_s, process, "invoke", "put", {"key": "k", "shard": 1, "zone": zone}
        yield done_s, process, outcome, "put", {"key": "k", "shard": 1, "error": error}

    sparse = [event for second in (5.5, 7.5, 9.5) for event in put(2, "b", second, second + 0.01)]
    history = history_of(cut_a(5, 10), put(1, "a", 5.1, 8.1, "fail", "UNREACHABLE"), sparse)
    (outage,) = explain_outages(history, str)
    assert (outage.cause, outage.duration_s, outage.nodes) == ("clients-cut-off", 3, ["n2", "n3"])
    assert outage.description.startswith("in zone a, clients could not reach shard 1")
    assert outage.zone == "a" and not headline_outages([outage])
