"""The numbering of a log across restores."""

from tenfold.node.engines.gaps import POSITIONS_PER_INDEX, Gap, Gaps

GAPS = Gaps([Gap(3, 100), Gap(100, 200), Gap(202, 300)])
"""Three entries, two restores, two entries, and another restore."""


def test_a_position_is_lost_inside_a_gap_and_beyond_the_end():
    valid = [position for position in range(400) if not GAPS.is_lost(position, end=301)]
    assert valid == [0, 1, 2, 3, 100, 200, 201, 202, 300, 301]
    assert [GAPS.to_dense(position) for position in valid] == [0, 1, 2, 3, 3, 3, 4, 5, 5, 6]


def test_an_entry_has_the_position_after_the_gaps_before_it():
    assert [GAPS.from_dense(offset) for offset in range(7)] == [0, 1, 2, 200, 201, 300, 301]
    assert [GAPS.skip(position) for position in (2, 3, 50, 100)] == [2, 200, 50, 200]


def test_a_gap_has_a_size_even_if_the_log_has_overtaken_the_index():
    assert Gap.after(5000, log_index=1) == Gap(5000, 5000 + POSITIONS_PER_INDEX)
