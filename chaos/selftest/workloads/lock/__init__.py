"""The lock workload and its checker. See docs/internals/locks.md.

Clients contend for locks while faults are injected, and record what they see in a history. The checker reconstructs
from that history who held each lock and when, and looks for contradictions.

workload.py, experiment.py  the entry points for the simulator and for `chaos run`
clients.py, names.py        what the clients do, and on which locks
holders.py                  clients in processes of their own, which are killed, paused and partitioned
recording.py                records the lock client's background requests and the shards' change feeds
holds.py                    the checker's terms: holds, observations and invariants
evidence.py                 reconstructs from a history who held each lock, and until when
invariants.py               checks mutual exclusion, leases, fencing, queue order and deadlock reports
killed_holders.py           checks how soon the locks of a killed holder become free
observer.py, drills.py      scripts that bring about the occasion of each guarantee
census.py                   lists each shard's locks a few times a second
census_safety.py            checks those listings against the requests and against each other
census_liveness.py          checks that leases expire, that shard time advances, and that deadlocks are broken
expiry.py                   finds the expired leases, and checks them by the clients' clock
holder_checks.py            checks that the client renews in time, and how long it trusts a lease
findings.py, guarantees.py  runs all checks; names the guarantees and counts their occasions
checker.py                  the verdict
report.py, picture.py       the sections of the Markdown report and of the page
"""
