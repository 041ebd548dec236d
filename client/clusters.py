"""Creates the client for a cluster that a tool has opened, wherever that cluster runs."""

from __future__ import annotations

from dataclasses import replace

from tenfold.client.client import Client
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.remote.remote_cluster import RemoteCluster


def create_client(
    cluster: ClusterHandle, *, deadline_s: float = DEFAULT.deadline_ms_default / 1000, principal: str = ""
) -> Client:
    """Return a client that also knows the cluster's other endpoints. The caller has to start and close it."""
    if not isinstance(cluster, RemoteCluster):
        assert cluster.directory is not None, "a local cluster has a directory"
        return Client.from_directory(cluster.directory, deadline_s=deadline_s, principal=principal)
    client = Client(cluster.seeds, token=cluster.target.token, deadline_s=deadline_s, principal=principal)
    client._context = replace(client._context, remote_variables=cluster.env)
    return client
