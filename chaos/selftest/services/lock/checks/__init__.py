"""The checks of a lock history. `findings.py` runs them all.

evidence.py         reconstructs who held each lock, and until when
invariants.py       mutual exclusion, leases, fencing, queue order and deadlock reports
killed_holders.py   how soon the locks of a killed holder become free
census_safety.py    the listings of a shard's locks, against the requests and against each other
census_liveness.py  leases expire, shard time advances, and deadlocks are broken
expiry.py           finds the expired leases, and checks them by the clients' clock
holder_checks.py    the client renews in time, and stops trusting a lease that may have expired
notifications.py    clients learn of a change in time
restarts.py         rolling restarts cost no holder its lock
"""
