"""The command lines with which the smoke tests run the maintainers' benchmarks."""

from tenfold.bench.internal.space.growth import SERVICES

COMMAND_LINES = (
    "dashboard --seconds 1",
    "fixture --rounds 1",
    *(f"growth --quick --only {service}" for service in SERVICES if service != "keys"),
    *(f"hops --request {request} --requests 100" for request in ("set", "script", "put")),
    "lock --callers 2 --seconds 0.2 --rounds 1",
    "move --quick",
    "overhead --seconds 1",
    "overload --seconds 1",
    "paired --only start-up,first-requests,boto3,writes,failover --rounds 1 --seconds 0.2",
    "paired --only search-friends --rounds 1",
    "redis-writes --seconds 0.2",
    "tls --rounds 1 --seconds 0.2",
)
"""test_space.py runs the other parts of `growth`, test_hops.py a `get`, and test_paired_costs.py the costs."""
