"""`tenfold bench hops` lists what most requests have in common."""

import json
from collections import Counter

import pytest

from tenfold import compose
from tenfold.bench.internal.hops.timeline import ARRIVAL, Row, Span, typical_rows
from tenfold.client.cli.output import run_app
from tenfold.cluster.errors import Code
from tests.refused import refused

STARTS_NS = [0, 100_000, 200_000, 300_000]
ENDING_HOPS = (
    "task _compute_reply",  # On Python 3.11, the eager task ends in a hop of its own.
    "callback TimeSlices._clear_overdraft",  # It follows a first hop that took longer than `CHARGED_S_MIN`.
)
"""The hops that may follow the reply to a read. Whether they do depends on the interpreter and on the host's load."""


def further_hops(rows):
    """Return the labels of the hops after the first, less one of each of `ENDING_HOPS`."""
    labels = [row["label"] for row in rows[1:] if row["depth"] == 0]
    return list((Counter(labels) - Counter(ENDING_HOPS)).elements())


def hops_named(*labels):
    return [{"label": label, "depth": 0} for label in labels]


def test_rows_have_medians_and_leave_out_rare_spans():
    leader = [Span("timer", 0, 150_000, 1000, 9)]
    follower = []
    for start_ns, duration_ns, instructions in zip(STARTS_NS, (20_000, 50_000, 30_000), (5, 900, 5), strict=False):
        leader.append(Span("sync", 1, start_ns + 19_000, 2000, 1))
        leader.append(Span(ARRIVAL, 0, start_ns + 10_000, duration_ns, instructions))
        leader.append(Span("clean up", 0, start_ns + 105_000, 1000, 3))  # The next request is already on its way.
        follower.append(Span("append", 0, start_ns + 15_000, 1000, 2))
    assert typical_rows({"leader": leader, "follower": follower}, STARTS_NS, STARTS_NS) == [
        Row("leader", ARRIVAL, 0, 0, 30, 5),
        Row("leader", "sync", 1, 9, 2, 1),
        Row("follower", "append", 0, 5, 1, 2),
        Row("leader", "clean up", 0, 95, 1, 3),
    ]


def test_a_request_that_another_node_has_served_is_an_error():
    spans = [Span(ARRIVAL, 0, start_ns + 10_000, 1000, 1) for start_ns in STARTS_NS[:2]]
    with refused(Code.NOT_LEADER):
        typical_rows({"leader": spans}, STARTS_NS, STARTS_NS)


def test_a_read_on_a_busy_host_has_no_further_hop():
    assert further_hops(hops_named(ARRIVAL, *ENDING_HOPS)) == []


def test_a_read_whose_task_waits_once_has_a_further_hop():
    assert further_hops(hops_named(ARRIVAL, "task _compute_reply", *ENDING_HOPS)) == ["task _compute_reply"]


@pytest.mark.long
def test_a_read_of_a_real_node_is_answered_in_its_first_hop(tmp_path):
    arguments = ["bench", "hops", "--request", "get", "--requests", "100", "--out", str(tmp_path)]
    assert run_app(compose(["bench"]), arguments) == 0
    report = json.loads((tmp_path / "hops-get.json").read_text())
    first_hop, its_step = report["rows"][:2]
    assert (first_hop["label"], its_step["label"]) == (ARRIVAL, "write the replies that are ready")
    assert further_hops(report["rows"]) == []
    assert first_hop["instructions"] > its_step["instructions"] > 0
