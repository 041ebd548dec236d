"""Inspect and administer a cluster through the network alone. The entry point is `RemoteCluster`."""
