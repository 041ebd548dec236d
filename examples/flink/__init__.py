"""Flink between two topics, with high availability through ZooKeeper: exact totals, although processes crash."""
