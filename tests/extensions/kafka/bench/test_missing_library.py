"""The comparison of streams without Kafka's client."""

import sys

from tenfold.bench.studies.compare.comparisons import stream


async def test_the_stream_comparison_is_skipped_without_confluent_kafka(monkeypatch):
    monkeypatch.setitem(sys.modules, "confluent_kafka", None)
    comparisons = await stream.compare_with_nats(rounds=1, seconds=0.1)
    assert ["confluent-kafka is not installed" in comparison.skip_reason for comparison in comparisons] == [True] * 4
