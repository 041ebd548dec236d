"""Znodes and sessions, and the ZooKeeper protocol."""
