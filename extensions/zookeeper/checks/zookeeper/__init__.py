"""The workload of the ZooKeeper protocol."""
