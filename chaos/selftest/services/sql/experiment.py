"""Test Postgres failover with psycopg under faults.

Nodes are killed, paused and restarted, standbys lag while the primary fails, and disks are lost while psycopg transfers
money between accounts. The checker verifies that no acknowledged commit is lost, that the balances add up and that no
read is stale.
"""

# The docstring is the command's help text. `load` is the parameter behind --workload.
DEFAULTS = ("load", "postgres"), ("faults", "kill,pause,rolling,standby,disk"), ("nodes", 3)
HIDDEN_OPTIONS = "fencing"
"""The options that the help does not show, separated by spaces."""
