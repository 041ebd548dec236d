"""Proxies and stubs that give the user's own services the trace, the faults and the gates of a node."""
