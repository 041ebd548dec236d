"""Change routes, kill services and restart every node while aiohttp asks, posts and talks through the edge.

No request fails that may be repeated, no POST is served twice, and a WebSocket ends with its node or its service alone. Exit codes as
of `chaos run rolling`."""

SETTLED = ("load", "edge"), ("faults", "rolling"), ("nodes", 3)
HIDDEN = "fencing load"
