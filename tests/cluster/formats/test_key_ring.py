"""Hosts that exchange their master keys in any order end with the same ring."""

from hypothesis import given
from hypothesis import strategies as st

from tenfold.cluster.formats.key_ring import begin_rotation, end_rotation, merge

FIRST = {"9f2c01ab": bytes(32)}
names = st.builds("{}-{}".format, st.integers(1, 12), st.sampled_from("ab"))
rings = st.lists(names, max_size=4).map(lambda chosen: {name: name.encode() for name in chosen})


@given(rings, rings, rings)
def test_the_order_of_exchanges_does_not_matter(first, second, third):
    merged = list(merge(merge(first, second), third).items())
    assert merged == list(merge(third, merge(second, first), second).items())


def test_a_host_that_missed_a_rotation_gets_the_new_key_and_drops_the_old():
    rotating = begin_rotation(FIRST)
    assert list(merge(rotating, FIRST)) == list(rotating) and len(rotating) == 2
    assert begin_rotation(rotating) == rotating, "an interrupted rotation continues with its key"
    finished = end_rotation(rotating)
    assert merge(FIRST, finished) == merge(rotating, finished) == finished
    assert not finished.keys() & FIRST.keys()


def test_the_tenth_generation_is_newer_than_the_ninth():
    assert list(merge({"10-a": b"", "9-b": b""})) == ["9-b", "10-a"]


def test_concurrent_rotations_lose_neither_key():
    ring, other = begin_rotation(FIRST), begin_rotation(FIRST)
    survivors = merge(end_rotation(ring), end_rotation(other))
    assert len(survivors) == 2
    assert len(end_rotation(begin_rotation(survivors))) == 1
