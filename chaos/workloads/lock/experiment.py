"""Test locks and fencing tokens under faults.

Nodes and lock holders are killed, paused and partitioned, and clocks jump. The checker verifies that a lock never has
two holders and that no stale write is accepted.
"""

# The docstring is the command's help text. `load` is the parameter behind --workload, and `cut` is a partition.
DEFAULTS = ("load", "lock"), ("faults", "kill,pause,cut,clock")
HIDDEN_OPTIONS = "load rounds"
"""The options that the help does not show, separated by spaces."""
