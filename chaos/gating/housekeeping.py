"""Recognise the requests with which job queues manage themselves. They are neither work nor worth a fault."""

from __future__ import annotations

import re

from tenfold.chaos.gating.trace import EVENTS_MAX, Request, Trace
from tenfold.proto.gen.trace_pb2 import TracedRequest

CELERY = r"_kombu\.binding[._]|celery[.-]pidbox|celeryev|unacked_(mutex|index)$"
RQ = r"^rq:(workers?|clean_registries|scheduler-lock|pubsub|suspended)\b"
OWN_RESOURCE = re.compile(f"{CELERY}|{RQ}")
CELERY_PRIORITY_QUEUE = re.compile(r"\?\?\d$")
"""Celery appends two control characters and the priority to a queue's name, and the trace shows each as `?`."""
CELERY_HANDOVER_NOTE = (
    "Celery on Redis loses a task if a worker fails between taking it (BRPOP) and recording it in `unacked`, whatever "
    "your code does; those two requests get only the faults that --faults names"
)


def is_framework_housekeeping(message: TracedRequest) -> bool:
    if message.shape.endswith("LLEN") and _names_celery_queue(message):  # This is how it declares a queue.
        return True
    return bool(message.resources) and all(map(OWN_RESOURCE.search, message.resources))


def is_celery_handover(message: TracedRequest) -> bool:
    """Return whether this is one of the two requests between which a task exists only in a worker's memory."""
    if message.operation == "BRPOP":
        return _names_celery_queue(message)
    return message.shape.endswith("ZADD; HSET") and any(name.endswith("unacked_index") for name in message.resources)


def has_broken_handover(trace: Trace) -> bool:
    """Return whether Celery took more tasks than it recorded, although no fault was aimed at those requests."""
    if len(trace.events) >= EVENTS_MAX or any(is_celery_handover(hit.message) for hit in trace.hits.values()):
        return False
    steps = [
        event.message.operation
        for event in trace.events
        if isinstance(event, Request)
        and is_celery_handover(event.message)
        and event.outcome == "ok"
        and not event.is_empty
    ]
    return steps.count("BRPOP") > steps.count("EXEC")


def _names_celery_queue(message: TracedRequest) -> bool:
    return any(map(CELERY_PRIORITY_QUEUE.search, message.resources))
