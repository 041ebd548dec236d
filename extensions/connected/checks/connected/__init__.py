"""The `connected` workload: where one service feeds another, each target must have what its source implies.

docs/services/connections.md has the promise of each connection. Each is checked by a journey (see `scenarios`).

workload.py       the guarantee, the list of journeys, and the checker
pair.py           the routine of a journey: write to a source, change either end, and compare
deliveries.py     the comparison for targets that get each item once
majority_loss.py  takes a shard's majority away, and checks the deliveries between the other shards
leadership.py     shows that a shard has had no failover

The other modules have the pairs, by their kind.
"""
