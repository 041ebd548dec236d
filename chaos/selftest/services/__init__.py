"""All that is specific to one service, in a folder of its name. The harness finds these modules by their names:

workload.py    `WORKLOAD`: the clients and the checker
service.py     `SERVICE`, of a core service: its scenarios, which are in `probes.py` and `journeys.py`
operations.py  `TABLES`: the operations of generated sequences
bugs.py        `BUGS`: the planted bugs
"""
