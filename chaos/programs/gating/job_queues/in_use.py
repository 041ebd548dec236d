"""Recognise the job queues of a program by their requests. Until then, none of their rules applies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from tenfold.chaos.programs.gating.job_queues.celery import Celery
from tenfold.chaos.programs.gating.job_queues.interface import PROTOCOL, JobQueue
from tenfold.chaos.programs.gating.job_queues.rq import Rq
from tenfold.client.dump import Record
from tenfold.proto.gen.trace_pb2 import TracedRequest

LIBRARIES: tuple[type[JobQueue], ...] = (Celery, Rq)


class JobQueues:
    """The libraries whose own protocol has been seen, starting with those that are `known` from earlier runs."""

    def __init__(self, known: Iterable[JobQueue] = ()) -> None:
        self._queues = dict.fromkeys(known)

    def __iter__(self) -> Iterator[JobQueue]:
        return iter(self._queues)

    def observe(self, message: TracedRequest) -> None:
        if message.protocol == PROTOCOL:
            recognised = (library.from_request(message) for library in LIBRARIES)
            self._queues.update(dict.fromkeys(filter(None, recognised)))

    def is_housekeeping(self, message: TracedRequest) -> bool:
        return message.protocol == PROTOCOL and any(queue.is_housekeeping(message) for queue in self)

    def is_handover(self, message: TracedRequest) -> bool:
        return message.protocol == PROTOCOL and any(queue.is_handover(message) for queue in self)

    def owner_of(self, record: Record) -> JobQueue | None:
        return next((queue for queue in self if record.service == PROTOCOL and queue.owns(record.key)), None)

    def parked_jobs(self, data: Iterable[Record]) -> set[str]:
        """Return the keys with jobs that wait for a timeout, which no node can end early."""
        keys = {record.key for record in data if record.service == PROTOCOL}
        return {key for queue in self for key in queue.parked_jobs(keys)}
