"""Test locks and fencing tokens under faults.

Nodes and lock holders are killed, paused and partitioned, and clocks jump. The checker verifies that a lock never has
two holders and that no stale write is accepted.
"""

# `chaos/run_command/presets.py` turns this module into a subcommand of `chaos run`, whose help text is the docstring.
# DEFAULTS overrides the defaults of its parameters. `load` is the one behind --workload, and `cut` is a partition.
DEFAULTS = ("load", "lock"), ("faults", "kill,pause,cut,clock")
HIDDEN_OPTIONS = "load rounds"
"""The options that the help does not show, separated by spaces."""
