"""The voters of Postgres survive the loss of any zone."""

from itertools import product

import pytest

from tenfold.extensions.postgres.engine.election import State, next_voters, non_voters
from tests.cluster.ring.zone_layouts import LAYOUTS, named, survives_any_zone


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_voters_of_postgres_survive_any_zone(layout):
    zones = named(layout)
    for primary, all_vote in product(zones, (False, True)):
        voters = list(zones) if all_vote else [primary]
        streaming = zones.keys() - {primary}
        for _ in zones:
            state = State(1, primary, voters, [], bootstrapped=True)
            voters = next_voters(state, zones.keys() - non_voters(state, zones, streaming, zones), streaming)
        assert voters == state.voters and primary in voters and survives_any_zone(voters, zones)


def test_no_postgres_voter_is_dropped_while_one_that_would_stay_is_down():
    zones = named("aaabc")
    assert not non_voters(State(1, "n1", list(zones), [], bootstrapped=True), zones, ["n2", "n3"], zones)
