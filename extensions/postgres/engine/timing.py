"""The timeouts and intervals of the election, in which the nodes choose one of their Postgres servers as the primary.

The primary holds a *lease*, a key that expires unless it is renewed. The *bootstrap* is the time until the cluster's
first primary accepts clients.

Read them as `timing.NAME` at the point of use, because the simulator shortens them to get more elections.
"""

LEASE_TTL_S = 3.0
"""How long the primary's lease lasts unless it is renewed."""

LEASE_TRUSTED_FRACTION = 0.9
"""The part of the TTL for which a lease is relied on. The rest allows for clock drift."""

BOOTSTRAP_LEASE_TTL_S = 20.0
"""The lease's TTL during the bootstrap. It is long so that a busy machine does not restart the bootstrap."""

UNRESPONSIVE_AFTER_S = 5.0
"""A server that has not answered for this long counts as hung. A primary then gives up its lease."""

RECOPY_AFTER_S = 10.0
"""A standby that has not streamed for this long is assumed to need WAL that the primary has deleted.

It then copies all of the primary's data again.
"""

BROKEN_AFTER_S = 3.0
"""A server counts as broken once it has failed for this long in a way that load cannot explain."""

REPORT_TTL_S = 5.0
"""How long a node's report of damage lasts unless it is renewed."""

REPAIRS_PERIOD_S = 300.0
"""The period in which a node replaces damaged data only a few times."""

TICK_S = 1.0
"""The interval of the election loop while nothing changes."""

RETRY_S = 0.05
"""The interval of the election loop while it waits for something that is about to happen."""

WAKE_PEERS_EVERY_S = 5.0
"""How often the primary asks nodes that do not stream to start their servers."""

RELEASE_WITHIN_S = 1.0
"""How long a primary that stops tries to delete its lease. Otherwise the lease expires."""
