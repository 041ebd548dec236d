"""All that is specific to one service, in a folder of its name. `workloads/registry.py` finds these modules:

workload.py    `WORKLOAD`: the clients and the checker
experiment.py  the workload's command under `chaos run`
journeys.py    `JOURNEYS`: programs that stay in their calls during faults
operations.py  `TABLES`: the operations of generated sequences
bugs.py        `BUGS`: the planted bugs
"""
