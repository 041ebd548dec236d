"""A rule is valid or refused by the name of its field, and it survives the wire."""

from datetime import timedelta
from itertools import permutations

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.faults.controller import Faults
from tenfold.cluster.faults.durations import format_duration, format_seconds, require_unit, to_seconds
from tenfold.cluster.faults.rule import Rule

NAN = float("nan")


@pytest.mark.parametrize(
    ("inject", "field"),
    [
        (lambda faults: faults.partition(), "nodes"),
        (lambda faults: faults.partition("n1,"), "nodes"),
        (lambda faults: faults.partition("n1", peers=["n2", "n1"]), "peers"),
        (lambda faults: faults.partition("n1", direction="up"), "direction"),
        (lambda faults: faults.partition("n1", duration=0), "duration"),
        (lambda faults: faults.disk_full("n1", duration="2d"), "duration"),
        (lambda faults: faults.latency("n1", by=NAN), "by"),
        (lambda faults: faults.latency("n1", by="-1s"), "by"),
        (lambda faults: faults.slow_disk("n1", by="5 minutes"), "by"),
        (lambda faults: faults.clock("n1", skew=float("inf")), "skew"),
        (lambda faults: faults.latency("n1", by="8"), "by"),
        (lambda faults: faults.latency("n1", by="8s", jitter="0.5"), "jitter"),
        (lambda faults: faults.clock("n1", skew="-300"), "skew"),
        (lambda faults: faults.clock("n1", rate=0), "rate"),
        (lambda faults: faults.bandwidth("n1"), "limit"),
        (lambda faults: faults.bandwidth("n1", limit="100"), "limit"),
        (lambda faults: faults.bandwidth("n1", limit="-1MB"), "limit"),
        (lambda faults: faults.bandwidth("n1", limit="8Mb"), "limit"),
        (lambda faults: faults.bandwidth("n1", limit="2TB"), "limit"),
        (lambda faults: faults.bandwidth("n1", limit=NAN), "limit"),
        (lambda faults: faults.loss("n1", percent=0), "percent"),
        (lambda faults: faults.loss("n1", percent=100), "percent"),
        (lambda faults: faults.loss("n1", percent=NAN), "percent"),
        (lambda faults: faults.loss("n1", percent="5%"), "percent"),
        (lambda faults: faults.loss("n1", percent=True), "percent"),
        (lambda faults: faults.error("native", rate=NAN), "rate"),
        (lambda faults: faults.error("native", first=1.5), "first"),
        (lambda faults: faults.error("native", skip=-1), "skip"),
        (lambda faults: faults.error("native", seed=2**64), "seed"),
        (lambda faults: faults.error("native", resource="\udcff"), "resource"),
        (lambda faults: faults.error("native", operation="queue.send"), "operation"),
        (lambda faults: faults.add(Rule("disk-full", ("n1",), first=1)), "first"),
        (lambda faults: faults.add(Rule("flood", ("n1",))), "kind"),
    ],
)
def test_a_mistake_is_refused_before_any_node_is_called(inject, field):
    with pytest.raises(InvalidArgument, match=f"^{field}: "):
        inject(Faults({}))


@pytest.mark.parametrize(
    "rule",
    [
        Rule("latency", ("n1",), ("n2", "n3"), "out", amount_s=0.08, jitter_s=0.02, id="a"),
        Rule("bandwidth", ("n1",), bytes_per_s=2**40),
        Rule("loss", ("n1",), percent=0.5),
        Rule("error", protocol="native", op="queue.send", rate=0.5, seed=0, skip=2),
        Rule("lose-reply", protocol="native", resource="photos", first=1, writes_only=True),
    ],
)
def test_a_rule_is_the_same_after_the_wire(rule):
    assert Rule.from_message(rule.to_message()) == rule


@pytest.mark.parametrize(
    ("nodes", "peers", "direction", "links"),
    [
        ("a", "", "both", "ab ac ba ca"),
        ("a", "", "in", "ba ca"),
        ("a", "b", "out", "ab"),
        ("ab", "", "both", "ac bc ca cb"),
    ],
)
def test_a_partition_affects_only_the_links_between_its_sides(nodes, peers, direction, links):
    rule = Rule("partition", tuple(nodes), tuple(peers), direction)
    assert ["".join(link) for link in permutations("abc", 2) if rule.affects_link(*link)] == links.split()


@pytest.mark.parametrize(("text", "seconds"), {"80ms": 0.08, "90s": 90, "-5m": -300, "2h": 7200, "1500ms": 1.5}.items())
def test_durations_are_read_and_printed(text, seconds):
    assert to_seconds("by", text) == to_seconds("by", timedelta(seconds=seconds)) == seconds
    assert format_seconds(seconds) == text


@pytest.mark.parametrize(("text", "seconds"), {"50 ms": 0.05, "1.5 s": 1.5, "10 min": 600, "3 days": 259_200}.items())
def test_a_duration_is_read_as_the_dashboard_prints_it(text, seconds):
    assert to_seconds("by", text) == seconds


@pytest.mark.parametrize("duration", [NAN, float("inf"), float("-inf")])
def test_a_duration_must_be_finite(duration):
    with pytest.raises(InvalidArgument, match=r"^by: .* is not a duration"):
        to_seconds("by", duration)


def test_a_missing_unit_is_refused_with_both_readings():
    with pytest.raises(InvalidArgument, match="lacks a unit; write 80ms for milliseconds or 80s for seconds"):
        require_unit("by", "80")
    for unambiguous in "80ms", "0", 0.08, timedelta(seconds=1):
        require_unit("by", unambiguous)


def test_a_measured_duration_has_at_most_two_units():
    shown = ["80 ms", "1.0 s", "119.0 s", "2 min 10 s", "3 min", "2 h 1 min", "3 days"]
    assert list(map(format_duration, [0.08, 0.9996, 119, 130, 179.6, 7260, 3 * 86_400 + 60])) == shown
