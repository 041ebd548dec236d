"""What the trace of a run shows beside those of the clean runs. Excuses and causes both rest on these observations.

The terms are those of `gating/`. A *call* is what the program asks its client library for, and each *attempt* at it is
a request. Requests have the same *shape* if they differ only in their values. An *actor* is one replica of a process.
A fault *hits* the first attempt of one call.

    writes.py           which writes took effect for good
    clean_traces.py     what the program usually does, and which writes a run has more often than that
    knowledge.py        the traces and the data of the clean runs together
    faults.py           what became of the call that a fault hit
    compensation.py     whether an error handler ran, and what it undid
    interleavings.py    whether a client wrote on the strength of a read that another had outdated
    failure_output.py   which line of a command's output says why it failed
    caches.py           whether the program treats a record as a cache entry or a lease

These functions state facts, and judge nothing.
"""

from tenfold.extensions.explorer.explore.evidence.caches import (
    entry_content,
    find_cache_fill,
    find_fills,
    has_worked_without_claim,
)
from tenfold.extensions.explorer.explore.evidence.clean_traces import CleanTraces, excess_writes
from tenfold.extensions.explorer.explore.evidence.compensation import Compensation, find_compensation
from tenfold.extensions.explorer.explore.evidence.faults import (
    count_dropped_jobs,
    has_died,
    has_failed_for_caller,
    is_applied_twice,
    was_followed_up,
)
from tenfold.extensions.explorer.explore.evidence.interleavings import Interleaving, find_interleaving, find_overwrites
from tenfold.extensions.explorer.explore.evidence.writes import (
    count_by_shape,
    count_calls,
    count_write_calls,
    lasting_writes,
)

__all__ = [
    "CleanTraces",
    "Compensation",
    "Interleaving",
    "count_by_shape",
    "count_calls",
    "count_dropped_jobs",
    "count_write_calls",
    "entry_content",
    "excess_writes",
    "find_cache_fill",
    "find_compensation",
    "find_fills",
    "find_interleaving",
    "find_overwrites",
    "has_died",
    "has_failed_for_caller",
    "has_worked_without_claim",
    "is_applied_twice",
    "lasting_writes",
    "was_followed_up",
]
