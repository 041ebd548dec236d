"""The list-append workload for the ZooKeeper protocol."""
