"""Test the edge with aiohttp during a rolling restart.

Routes change, backends are killed and every node restarts while clients send requests and use WebSockets. The checker
verifies that no idempotent request fails, that no POST is served twice, and that a WebSocket closes only when its node
or backend stops.
"""

# The edge is Tenfold's HTTP gateway, which runs on every node and forwards requests to backends.
DEFAULTS = ("workload", "edge"), ("faults", "rolling"), ("nodes", 3)
HIDDEN_OPTIONS = "fencing workload"
