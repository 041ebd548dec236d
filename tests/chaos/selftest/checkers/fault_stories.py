"""Histories with faults, written in a short notation."""

from tenfold.chaos.selftest.history import Event, History, make_header

SECOND_NS = 1_000_000_000


def history_with_faults(operations, story, **options):
    """Return a history of a minute. `story` has steps such as `5-5.1 kill n2; 9 recovered n2; 9-12 stall`, in seconds.

    A stall is a lag of the test process.
    """
    faults, lags = [], []
    for step in filter(None, story.split(";")):
        span, f, *target = step.strip().split(maxsplit=2)
        *start_ns, end_ns = (int(float(time_s) * SECOND_NS) for time_s in span.split("-"))
        if f == "stall":
            lags.append(Event(0, end_ns, "watch", "info", "lag", lag_ms=(end_ns - start_ns[0]) // 10**6))
            continue
        faults += [Event(0, time_ns, "nemesis", "invoke", f, node=target[0]) for time_ns in start_ns]
        faults.append(Event(0, end_ns, "nemesis", "ok", f, node=target[0]))
    faults.sort(key=lambda event: event.time)
    return History(make_header(1, options, {}), operations, faults, 60 * SECOND_NS, watch=lags)


def in_seconds(operations):
    """Date each operation by the positions of its events, taken as seconds."""
    for operation in operations:
        operation.invoked_ns = operation.invoked * SECOND_NS
        operation.completed_ns = operation.completed and operation.completed * SECOND_NS
    return operations
