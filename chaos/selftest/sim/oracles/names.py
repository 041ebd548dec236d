"""Works out from the text of a violation which oracle or checker reported it.

An oracle checks the internal state of the simulated nodes, and a checker checks the history that the clients observed.
Both report a violation as plain text, and this module calls either one an oracle.

The names label the findings of `tenfold sim bugs`. The shrinker, which removes faults from a failing run, compares the
names to see whether two runs fail in the same way. They appear in `--json` output, so they do not change.
"""

from __future__ import annotations

ORACLE_BY_PHRASE = (
    ("two votes", "one vote a term"),
    ("two leaders", "one leader a term"),
    ("broken acknowledgement", "acknowledgements are kept"),
    ("unsafe commit", "commits are safe"),
    ("incomplete leader", "leader completeness"),
    ("elected without a majority", "majorities of both lists"),  # both voter sets of a joint configuration
    ("disjoint majorities", "majorities meet"),
    ("too few voters", "enough voters"),
    ("membership mismatch", "one membership"),
    ("voter dropped", "good copies"),  # a membership change keeps the shard's up-to-date replicas
    ("promoted too early", "good copies"),
    ("disruption by a removed replica", "no disturbance"),
    ("logs do not match", "log matching"),
    ("outdated read", "reads are recent"),
    ("an early read", "reads are recent"),
    ("expired leader lease", "reads are recent"),
    ("two leases", "one lease at a time"),
    ("lost durable state", "durable is durable"),
    ("has quarantined", "no false alarm"),  # only a damaged replica is reported as corrupt
    ("bank, ", "sums of accounts"),
    ("sql, ", "sums of accounts"),
    ("diverged standby", "standbys have a prefix"),
    (" differ: ", "one digest at one index"),
    ("applies", "one entry an index"),
    ("two logs are acknowledged", "one entry an index"),
    ("goes back", "commit never goes back"),
    ("counter/", "counters"),
    ("ttl/", "expiry"),
    ("partial batch", "whole commands"),  # a command that writes several keys is atomic
    ("a scan shows", "whole commands"),
    ("the watch", "watch"),
    ("a stale read", "age of stale reads"),
    ("has answers", "one answer a sequence"),  # a retried request gets the same answer
    ("lock, ", "laws of locks"),
    ("lost: ", "durability"),
    ("changes a key twice", "invariants"),
    ("kafka, ", "exactly once"),
    ("lane", "handing over"),
    ("key ", "linearizability"),
    ("after healing", "convergence"),
    ("exited unexpectedly", "assertions of the product"),  # a node exited on an error of its own
)
"""Pairs of a phrase in a violation and the name of its oracle. The first match wins."""


def oracle_name(reason: str) -> str:
    """Return the name of the oracle that reported `reason`, or "invariants" if no phrase matches."""
    return next((oracle for phrase, oracle in ORACLE_BY_PHRASE if phrase in reason), "invariants")
