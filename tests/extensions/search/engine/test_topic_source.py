"""How the records of a topic become the documents of an attached index."""

import pytest

from tenfold.cluster.formats.record_batches import Record
from tenfold.extensions.search.engine.sources.topics import _record_document


@pytest.mark.parametrize(
    ("time_ms", "added"),
    [(1_700_000_000_000, {"@timestamp": "2023-11-14T22:13:20+00:00"}), (1_700_000_000_000_000, {}), (2**63 - 1, {})],
)
def test_a_timestamp_that_is_no_date_does_not_stop_indexing(time_ms, added):
    assert _record_document(Record("t", 0, 0, time_ms, None, b'{"a": 1}', ())) == {"a": 1} | added
