"""Tell a program that is working from one that only waits or polls. This is a heuristic."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Collection

from tenfold.chaos.programs.gating.plan import Shape
from tenfold.chaos.programs.gating.trace import DATE_AND_TIME, EPOCH_NUMBER, LONG_ID, Request
from tenfold.cluster.ports import Clock

REMEMBERED_MAX = 2000
"""How many different requests are remembered. A polling loop has far fewer, so this only bounds memory."""
REPETITIONS_MIN = 3
"""Two equal requests may be a retry. Three are a loop."""
BUSY_S_MAX = 10.0
"""Computing counts as progress for this long after the last useful request, which bounds the wait for a busy loop."""
BUSY_SAMPLES_MIN = 2
"""A process that polls is often running in one sample, but seldom in consecutive ones."""


class Activity:
    """Measures for how long the program has made no progress."""

    def __init__(self, clock: Clock, heartbeats: Collection[Shape] = ()) -> None:
        self.heartbeats = set(heartbeats)
        """The shapes whose repeated writes are no progress."""
        self.last_progress: Request | None = None
        self._clock = clock
        self._progress_s = self._busy_s = self._request_s = self._novelty_s = clock.monotonic()
        self._busy_samples = 0
        self._seen: OrderedDict[tuple[object, ...], None] = OrderedDict()
        self._polls = Counter[str]()  # by resource, since the last progress
        self._repeated_writes = Counter[Shape]()  # since the last request that was new

    @property
    def polled_keys(self) -> set[str]:
        """What the program has kept asking for since it last made progress."""
        return {key for key, count in self._polls.items() if count >= REPETITIONS_MIN}

    @property
    def idle_s(self) -> float:
        """The time since the program last changed data, learned something new, or computed."""
        return self._clock.monotonic() - max(self._progress_s, self._busy_s)

    @property
    def silent_s(self) -> float:
        """Like `idle_s`, but a repeated read also counts, such as a further try for a lock."""
        return min(self.idle_s, self._clock.monotonic() - self._request_s)

    def note_progress(self) -> None:
        self._progress_s = self._novelty_s = self._clock.monotonic()
        self._repeated_writes.clear()

    def note_sample(self, is_busy: bool) -> None:
        """Record whether any process of the program is running at this moment."""
        now_s = self._clock.monotonic()
        self._busy_samples = self._busy_samples + 1 if is_busy else 0
        if self._busy_samples >= BUSY_SAMPLES_MIN and now_s - self._progress_s < BUSY_S_MAX:
            self._busy_s = now_s

    def note_reply(self, request: Request) -> bool:
        """Record a finished request, and return whether it was progress."""
        message, shape = request.message, request.point.shape
        if request.is_empty and message.may_block:
            return False
        is_new = self._is_new(request) or request.fault is not None
        is_heartbeat = shape in self.heartbeats and not is_new
        if not request.is_empty and not is_heartbeat:
            self._request_s = self._clock.monotonic()
        if is_new:
            self.note_progress()
        elif request.has_changed_data and not is_heartbeat:
            self._progress_s = self._clock.monotonic()
            self._repeated_writes[shape] += 1
        else:
            if len(self._polls) < REMEMBERED_MAX and not is_heartbeat:
                self._polls.update(message.resources)
            return False
        self._polls.clear()
        self.last_progress = request
        return True

    def learn_heartbeats(self, after_s: float) -> None:
        """Take writes for heartbeats if the program has done nothing for `after_s` but repeat them."""
        if self._clock.monotonic() - self._novelty_s > after_s:
            self.heartbeats |= {shape for shape, count in self._repeated_writes.items() if count >= REPETITIONS_MIN}

    def _is_new(self, request: Request) -> bool:
        """Return whether a request differs from the recent ones in more than the time, or got another result."""
        question = "" if request.is_empty else EPOCH_NUMBER.sub("*", DATE_AND_TIME.sub("*", request.message.summary))
        if not request.has_changed_data:  # Each try for a lock may have a new token.
            question = LONG_ID.sub("*", question)
        fingerprint = (request.actor, request.point.shape, question, request.outcome, request.result)
        is_new = fingerprint not in self._seen
        self._seen[fingerprint] = None
        if len(self._seen) > REMEMBERED_MAX:
            self._seen.popitem(last=False)
        return is_new
