"""Measures what the clients experience: rates, errors, the requests that wait, and outages.

`base/outage_meter.py` finds the silences of the shards. An *incident* is a series of silences that overlap, or that
follow one fault. It is reported in one notice when every shard answers again.
"""

from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from tenfold.chaos.base.outage import Outage
from tenfold.chaos.base.outage_meter import OutageMeter, Part, Silence
from tenfold.chaos.base.report.markup import format_count, format_duration
from tenfold.chaos.selftest.checkers.outages import LONG_OUTAGE_MS, SHORT_OUTAGE_MS, was_answered
from tenfold.chaos.selftest.history import Operation
from tenfold.chaos.watch.figures import TITLES, ServiceFigures, StalledShard
from tenfold.cluster.local.lost_shards import name_shards

SECOND_NS = 10**9
WAITING_NS = 250_000_000
"""A request counts as waiting once it has taken this long."""
LONG_SILENCE_NS = LONG_OUTAGE_MS * 1_000_000
RATE_WINDOW_NS = 2 * SECOND_NS
SLOWEST_WINDOW_S = 60
FAULT_MARGIN_NS = 2 * SECOND_NS
"""The silences of a fault are sought for this long before and after the observer has noticed it."""
SHARDS_NAMED_MAX = 6


@dataclass(slots=True)
class _Incident:
    earliest_end_ns: int
    longest_by_shard: dict[int, Silence] = field(default_factory=dict)
    errors: int = 0

    def add(self, silence: Silence) -> None:
        longest = self.longest_by_shard.get(int(silence.part))
        if longest is None or silence.length_ns > longest.length_ns:
            self.longest_by_shard[int(silence.part)] = silence


@dataclass(slots=True)
class ServiceCounts:
    """The counts of one service. Its clients add to `acknowledged` and `lost`."""

    acknowledged: int = 0
    lost: int = 0
    failed: int = 0
    unknown: int = 0
    answers_ns: deque[int] = field(default_factory=deque)
    slowest_by_second: dict[int, int] = field(default_factory=dict)


class Meter:
    """Follows the requests of all services. One without a shard, such as a bucket's creation, begins no silence."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.services = {service: ServiceCounts() for service in TITLES}
        self._now_ns = now_ns
        self._pending: dict[int, Operation] = {}
        self._shards = OutageMeter(self._note_silence)
        self._recent = deque[Silence]()  # those of the last `FAULT_MARGIN_NS` that belong to no incident
        self._incident: _Incident | None = None
        self._longest_ended_ns = 0
        self.unexplained = deque[Silence]()
        """The silences that may be outages, in the order of their ends, until the journal takes them."""
        self.warm_since_ns: int | None = None
        """When the warm-up ended. A silence that ends earlier counts only if it has errors."""

    def begin(self, request: Operation) -> None:
        self._pending[request.invoked] = request
        if request.shard is not None:
            self._shards.note_request(request.shard, request.invoked_ns)

    def withdraw(self, request: Operation) -> None:
        """Take the shard from a request whose end says nothing about it."""
        if request.shard is not None:
            self._shards.withdraw(request.shard, request.invoked_ns)
            request.shard = None

    def end(self, request: Operation) -> None:
        del self._pending[request.invoked]
        if request.completed_ns is None:  # It was cancelled.
            if request.shard is not None:
                self._shards.withdraw(request.shard, request.invoked_ns)
            return
        counts = self.services[request.workload]
        counts.failed += request.type == "fail"
        counts.unknown += request.type == "info"
        if request.type == "ok":
            counts.answers_ns.append(request.completed_ns)
        if request.shard is None:
            return
        second = request.completed_ns // SECOND_NS
        duration_ns = request.completed_ns - request.invoked_ns
        counts.slowest_by_second[second] = max(duration_ns, counts.slowest_by_second.get(second, 0))
        if was_answered(request):
            self._shards.note_answer(request.shard, request.invoked_ns, request.completed_ns)
            return
        self._shards.note_failure(request.shard, request.invoked_ns, request.completed_ns)
        self._incident = self._incident or _Incident(request.completed_ns + SECOND_NS)
        self._incident.errors += 1

    def _note_silence(self, silence: Silence) -> None:
        if self.warm_since_ns is None and not silence.errors:
            return
        self._longest_ended_ns = max(self._longest_ended_ns, silence.length_ns)
        if silence.length_ns >= SHORT_OUTAGE_MS * 1_000_000:
            self.unexplained.append(silence)
        if self._incident is None and silence.length_ns >= LONG_SILENCE_NS:
            self._incident = _Incident(silence.end_ns + SECOND_NS)
        if self._incident is not None:
            self._incident.add(silence)
            return
        self._recent.append(silence)
        while self._recent[0].end_ns < silence.end_ns - FAULT_MARGIN_NS:
            self._recent.popleft()

    # -- outages -------------------------------------------------------------------------------------------------------

    @property
    def longest_outage_s(self) -> float:
        """The longest silence so far, including those that have not ended."""
        lasting_ns = [silence.length_ns for silence in self.lasting_silences()]
        return max([self._longest_ended_ns, *lasting_ns]) / SECOND_NS

    def lasting_silences(self) -> list[Silence]:
        return self._shards.lasting(self._now_ns())

    def end_warm_up(self) -> None:
        """Count all silences from now on. A fault also ends the warm-up."""
        if self.warm_since_ns is None:
            self.warm_since_ns = self._now_ns()
            for counts in self.services.values():
                counts.slowest_by_second.clear()

    def expect_outage(self) -> None:
        """Report how long the shards are silent around this moment, even if that is hardly at all."""
        self.end_warm_up()
        self._incident = self._incident or _Incident(0)
        self._incident.earliest_end_ns = self._now_ns() + FAULT_MARGIN_NS
        while self._recent:
            self._incident.add(self._recent.popleft())

    def take_ended_outage(self, explain: Callable[[Sequence[Silence]], Sequence[Outage]]) -> tuple[str, bool]:
        """Return the description of an incident once it is over, or "", and whether it had an outage."""
        incident = self._incident
        if incident is None or self._now_ns() < incident.earliest_end_ns or self._noticeable_silences():
            return "", False
        self._incident = None
        silences = list(incident.longest_by_shard.values())
        errors = f"{format_count(incident.errors, 'request')} ended in an error." if incident.errors else "None failed."
        outages = explain(silences)
        if not outages:
            longest_s = max((silence.length_ns for silence in silences), default=0) / SECOND_NS
            return f"No shard left its requests waiting for more than {format_duration(longest_s)}. {errors}", False
        longest = max(outages, key=lambda outage: outage.duration_s)
        shards = sorted(shard for one in outages if 2 * one.duration_s >= longest.duration_s for shard in one.shards)
        stop = f"Writes and reads stopped for {format_duration(longest.duration_s)} in {abridge_shards(shards)}"
        return f"{stop}, and have resumed. {errors} Cause: {longest.cause}{longest.reason}.", True

    def _noticeable_silences(self) -> list[Silence]:
        lasting = self.lasting_silences()
        return [silence for silence in lasting if silence.errors or silence.length_ns >= WAITING_NS]

    # -- figures -------------------------------------------------------------------------------------------------------

    def stalled(self) -> set[Part]:
        """Return the shards whose requests fail, or have waited for long."""
        return {
            silence.part
            for silence in self._noticeable_silences()
            if silence.errors or (silence.length_ns >= LONG_SILENCE_NS and self.warm_since_ns is not None)
        }

    def _waiting_requests(self) -> list[Operation]:
        """A client whose last request has failed is waiting too, however young its next one is."""
        now_ns, stalled = self._now_ns(), self.stalled()
        pending = self._pending.values()
        return [request for request in pending if now_ns - request.invoked_ns >= WAITING_NS or request.shard in stalled]

    def stalled_shards(self, explain: Callable[[int], str]) -> list[StalledShard]:
        """Return the shards whose requests wait or fail. `explain` returns the reason for a shard."""
        silences = {int(silence.part): silence for silence in self._noticeable_silences()}
        waiting = Counter(request.shard for request in self._waiting_requests())
        return [
            StalledShard(shard, silence.length_ns / SECOND_NS, waiting[shard], silence.errors, explain(shard))
            for shard, silence in sorted(silences.items())
            if silence.errors or self.warm_since_ns is not None
        ]

    def figures_of(self, service: str, unreadable: int) -> ServiceFigures:
        """Return a service's row, and forget the measurements that have left their windows."""
        now_ns = self._now_ns()
        counts = self.services[service]
        while counts.answers_ns and counts.answers_ns[0] < now_ns - RATE_WINDOW_NS:
            counts.answers_ns.popleft()
        first_second = now_ns // SECOND_NS - SLOWEST_WINDOW_S
        counts.slowest_by_second = {
            second: duration_ns for second, duration_ns in counts.slowest_by_second.items() if second >= first_second
        }
        waiting = [request for request in self._waiting_requests() if request.workload == service]
        durations_ns = [*counts.slowest_by_second.values(), *(now_ns - request.invoked_ns for request in waiting)]
        return ServiceFigures(
            service=TITLES[service],
            ok_per_s=len(counts.answers_ns) * SECOND_NS / max(1, min(now_ns, RATE_WINDOW_NS)),
            failed=counts.failed,
            unknown=counts.unknown,
            waiting=len(waiting),
            waiting_shards=sorted({request.shard for request in waiting if request.shard is not None}),
            slowest_s=max(durations_ns, default=0) / SECOND_NS,
            acknowledged=counts.acknowledged,
            lost=counts.lost,
            unreadable=unreadable,
        )


def abridge_shards(shards: list[int]) -> str:
    """Name a few shards, and count many."""
    return name_shards(shards) if len(shards) <= SHARDS_NAMED_MAX else f"{len(shards)} shards"
