"""The lock workload and its checker. See docs/internals/locks.md.

Clients contend for locks while faults are injected, and record what they see in a history. The checker reconstructs
from that history who held each lock and when, and looks for contradictions.

workload.py  the entry point for the simulator and for `chaos run`
service.py, journeys.py     the service and its scenarios
operations.py, bugs.py      the operations of generated sequences, and the planted bugs
holds.py                    the terms that clients and checks share: holds, observations and invariants
clients/                    what the clients do and record
checks/                     the invariants, checked on the history
guarantees.py, checker.py   the guarantees with their occasions, and the verdict
pictures/                   what the reports show
"""
