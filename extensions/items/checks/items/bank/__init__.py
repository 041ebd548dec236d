"""The `bank` workload: transfers as cross-shard transactions over items and queues."""
