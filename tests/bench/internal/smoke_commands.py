"""The command lines with which the smoke tests run the maintainers' benchmarks."""

from tenfold.bench.internal.space.growth import SERVICES

COMMAND_LINES = (
    *(f"growth --quick --only {service}" for service in SERVICES if service != "keys"),
    "interfaces --nodes 1 --items 50 --seconds 0.1",
    "lock --callers 2 --seconds 0.2 --rounds 1",
    "move --quick",
    "overload --seconds 1",
    "paired --only start-up,first-requests,boto3,writes,failover --rounds 1 --seconds 0.2",
    "paired --only search-friends --rounds 1",
)
"""test_space.py runs the other parts of `growth`, and test_paired_costs.py the costs."""
