"""The journeys find the planted bugs of long calls, and pass on correct code under many faults."""

import pytest

from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.service import CORE_SERVICES
from tenfold.chaos.selftest.services.blob import journeys as blob
from tenfold.chaos.selftest.services.cache import journeys as cache
from tenfold.chaos.selftest.services.kv import journeys as kv
from tenfold.chaos.selftest.services.lock import journeys as lock
from tenfold.chaos.selftest.services.queue import journeys as queue
from tenfold.chaos.selftest.services.stream import journeys as stream
from tests.chaos.selftest.scenarios.simulation import journeys_of, simulate

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("service", "program", "problem"),
    [
        ("kv", kv.read_catalogue, "items instead of 400, without an error"),
        ("lock", lock.wait_and_inspect, "instead of retrying"),
        ("queue", queue.consume_in_order, "ended without an error"),
        ("stream", stream.follow_topic, "acknowledged record"),
        ("blob", blob.read_replicas, "instead of"),
        ("cache", cache.read_many, "gave None instead of b'journey"),
    ],
    ids=CORE_SERVICES,
)
def test_the_planted_bug_of_a_guarantee_is_shown_with_its_call_and_its_time(service, program, problem):
    with inject_bug(ALL_BUGS[journeys_of(service)[0].guarantee.bug]):
        (violation,) = simulate(service, program, duration_s=12).violations
    assert violation.text.startswith(f"`client.{service}.") and problem in violation.text
    assert violation.since_ns < violation.seen_ns


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(1, 4))
@pytest.mark.parametrize("service", CORE_SERVICES)
def test_correct_code_passes_under_kills_pauses_partitions_and_lost_majorities(service, seed):
    row = simulate(service, seed=seed, duration_s=60).row
    assert row.result == "held", row.evidence
