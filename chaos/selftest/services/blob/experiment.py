"""Test object storage with boto3 under faults.

Nodes are killed, paused and partitioned, disks fill up and files are corrupted while boto3 writes, reads and lists
objects of up to 256 MiB. The checker verifies that each key is linearizable, that no acknowledged object is lost, and
that all damaged files are repaired.
"""

# `chaos/run_command/presets.py` turns this module into a subcommand of `chaos run`, whose help text is the docstring.
# DEFAULTS overrides the defaults of its parameters. `load` is the one behind --workload, and `cut` is a partition.
DEFAULTS = ("load", "s3"), ("faults", "kill,pause,cut,full,damage")
HIDDEN_OPTIONS = "fencing rounds"
"""The options that the help does not show, separated by spaces."""
