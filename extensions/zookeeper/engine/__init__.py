"""ZooKeeper's tree of znodes and its client sessions, in one shard. See extensions/zookeeper/README.md."""

TREE_KEY = b"{zookeeper}"
"""Selects the tree's shard. It is a hash tag, so every key that starts with it selects the same shard."""
