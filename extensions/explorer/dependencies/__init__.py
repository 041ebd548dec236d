"""Proxies and stubs that give the user's own services the trace, the faults and the gates of a node.

The proxies never retry. They run outside the cluster, so their requests appear in reports, but not in `tenfold trace`.
An HTTP request's operation is its method, and its resource is its path. A TCP request has the operation `SEND`.

Reports leave out headers, the values of fields that are named like `password` or `token`, and TCP payloads other than a
leading command in capitals. A stub compares such values by their digests. A proxy refuses the other users of the host,
and HTTP requests whose `Host` or `Origin` is neither loopback nor the upstream.
"""
