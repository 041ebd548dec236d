"""The meter that defines an outage, for experiments, `chaos watch`, the dashboard and `bench failover`.

A *silence* is a time in which a shard had requests and answered none, from any client. It begins when a request is
sent, or with the previous answer if a request was waiting then, and it ends with the next answer.

* A request stops counting once the shard has answered a later one. It is merely slow, which is latency.
* A silence outlasts a failed request if another is sent within `RETRY_NS_MAX`. Otherwise it ends with that failure.

Every request thus lies in a silence, usually of a millisecond. An *outage* is a silence that is worth reporting.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

RETRY_NS_MAX = 1_000_000_000

Part = int | str
"""A shard, or the name of a service that is not stored in shards, such as Postgres."""


class Silence(NamedTuple):
    part: Part
    start_ns: int
    end_ns: int
    errors: int = 0
    """The requests that failed meanwhile."""

    @property
    def length_ns(self) -> int:
        return self.end_ns - self.start_ns


class TimedRequest(NamedTuple):
    part: Part
    sent_ns: int
    done_ns: int
    is_answered: bool
    is_waiting: bool = True
    """False if it may take long for reasons of its own. Only its answer counts then."""


@dataclass(slots=True)
class _Wait:
    since_ns: int
    sent_ns: deque[int] = field(default_factory=deque)
    """Of the requests that still count, in order."""
    failed_ns: int = 0
    errors: int = 0


class OutageMeter:
    """Follows requests in the order of time, and passes each silence to `on_silence` when it has ended."""

    def __init__(self, on_silence: Callable[[Silence], None]) -> None:
        self._on_silence = on_silence
        self._waits: dict[Part, _Wait] = {}

    def note_request(self, part: Part, now_ns: int) -> None:
        wait = self._current_wait(part, now_ns) or self._waits.setdefault(part, _Wait(now_ns))
        wait.sent_ns.append(now_ns)

    def note_answer(self, part: Part, sent_ns: int, now_ns: int) -> None:
        if (wait := self._current_wait(part, now_ns)) is None:
            return
        self._end(part, now_ns)
        while wait.sent_ns and wait.sent_ns[0] < sent_ns:
            wait.sent_ns.popleft()
        if wait.sent_ns and wait.sent_ns[0] == sent_ns:
            wait.sent_ns.popleft()
        if wait.sent_ns:
            self._waits[part] = _Wait(now_ns, wait.sent_ns)

    def note_failure(self, part: Part, sent_ns: int, now_ns: int) -> None:
        if (wait := self._waits.get(part)) and sent_ns in wait.sent_ns:
            wait.sent_ns.remove(sent_ns)
            wait.failed_ns = now_ns
            wait.errors += 1

    def withdraw(self, part: Part, sent_ns: int) -> None:
        """Forget a request whose end shows nothing about the shard, such as a cancelled one."""
        if (wait := self._waits.get(part)) and sent_ns in wait.sent_ns:
            wait.sent_ns.remove(sent_ns)
            if not wait.errors and wait.sent_ns:
                wait.since_ns = max(wait.since_ns, wait.sent_ns[0])
            elif not wait.errors:
                del self._waits[part]

    def lasting(self, now_ns: int) -> list[Silence]:
        """Return the silences that have not ended yet."""
        waits = ((part, self._current_wait(part, now_ns)) for part in list(self._waits))
        return [Silence(part, wait.since_ns, now_ns, wait.errors) for part, wait in waits if wait]

    def _current_wait(self, part: Part, now_ns: int) -> _Wait | None:
        """Return the wait for a part, unless its clients have given up."""
        wait = self._waits.get(part)
        if wait is not None and not wait.sent_ns and now_ns > wait.failed_ns + RETRY_NS_MAX:
            self._end(part, wait.failed_ns)
            return None
        return wait

    def _end(self, part: Part, end_ns: int) -> None:
        wait = self._waits.pop(part)
        self._on_silence(Silence(part, wait.since_ns, end_ns, wait.errors))


def find_silences(requests: Iterable[TimedRequest]) -> list[Silence]:
    """Return the silences of requests that have ended. Those of each part are in order."""
    silences: list[Silence] = []
    meter = OutageMeter(silences.append)
    steps = []
    for request in requests:
        steps.append((request.done_ns, True, request))
        if request.is_waiting:
            steps.append((request.sent_ns, False, request))
    steps.sort(key=lambda step: step[:2])
    for now_ns, is_end, request in steps:
        if not is_end:
            meter.note_request(request.part, now_ns)
        elif request.is_answered:
            meter.note_answer(request.part, request.sent_ns, now_ns)
        else:
            meter.note_failure(request.part, request.sent_ns, now_ns)
    if steps:
        meter.lasting(steps[-1][0] + RETRY_NS_MAX + 1)  # Nobody asks again, which ends the remaining silences.
    return silences
