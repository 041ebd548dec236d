"""Explains a sequence that differs from its specification or twin.

The *program* has all its writes as Python, with the faults and the replies as comments. The *story* is an excerpt that
fits on a screen: the step that differs, and the few writes that most probably concern it. The witness's text says how
the replies differ.
"""

import itertools
import re
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.chaos.selftest.checkers.disturbances import Disturbances
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_reported_faults
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, History, Operation
from tenfold.chaos.selftest.sequences.differences import OF_SPECIFICATION, OF_TWIN, find_difference
from tenfold.chaos.selftest.sequences.guarantee import CONFORMS, FAULT_TRANSPARENT
from tenfold.chaos.selftest.sequences.python_source import KEPT_BYTES
from tenfold.chaos.selftest.sequences.replies import SHOWN_CHARACTERS_MAX, is_wrong, locate_difference, show
from tenfold.chaos.selftest.sequences.steps import CONTENTS, NAME_PREFIX, RETRY, Comparison, Loss

EARLIER_STEPS_MAX = 3
STORY_CALLS_MAX = 2
STORY_FAULTS_MAX = 4
FAULTS_COMMENT = "# faults: "
"""It begins the lines of a story that list faults. A report that lists them itself leaves those out."""
QUOTED = re.compile(r"""["']([^"']+)["']""")
NAME = re.compile(r"[@\w/]+")


class RecordedStep(NamedTuple):
    event: Event
    comparison: Comparison

    @property
    def operation(self) -> str:
        return self.comparison.step.operation

    @property
    def differs(self) -> bool:
        return locate_difference(self.comparison.twin, self.comparison.cluster) is not None

    @property
    def difference(self) -> str:
        source = OF_SPECIFICATION if self.comparison.is_specified else OF_TWIN
        return find_difference(self.comparison.twin, self.comparison.cluster, source)

    @property
    def violated(self) -> str:
        """The short name of the guarantee that a difference at this step violates."""
        return CONFORMS if self.comparison.is_specified and not self.comparison.faults else FAULT_TRANSPARENT

    def __str__(self) -> str:
        return shorten(str(self.comparison.step), SHOWN_CHARACTERS_MAX)


class NodeFault(NamedTuple):
    time_ns: int
    label: str

    def __str__(self) -> str:
        return f"{self.label} at {format_instant(self.time_ns)}"


def find_node_faults(history: History, disturbances: Disturbances, shards: Collection[int]) -> list[NodeFault]:
    """Return, in order, the faults that touched the shards. The simulator records its own only as descriptions."""
    faults = [
        NodeFault(fault.start_ns, _name(fault))
        for fault in find_reported_faults(history)
        if fault.step.effects and disturbances.has_touched(fault, shards)
    ]
    described = (event for event in history.faults if event.type == "info" and event.node is None and event.note)
    return sorted([*faults, *(NodeFault(event.time, f"{event.f} ({event.note})") for event in described)])


def _name(fault: FaultPeriod) -> str:
    return f"{fault.step.noun} of {fault.target}" if fault.step.noun else fault.label


class FailedSequence:
    """The steps of a sequence, of which the last differs. Histories of earlier releases do not have their calls."""

    def __init__(self, steps: Sequence[RecordedStep], faults: Sequence[NodeFault]) -> None:
        self._steps = steps
        self._faults = faults
        self._last = steps[-1]
        program = self._last.comparison.program
        if program is None or len(program.calls) != len(steps):
            self._set_up: Sequence[str] = ()
            self._calls = [[f"# {step}"] for step in steps]
        else:
            self._set_up = program.set_up
            self._calls = program.calls

    def witness(self, guarantee: str) -> Witness:
        last = self._last
        name = last.event.key
        text = (
            f"{self._subject()}: {last.difference} "
            f"(step {len(self._steps)} of the generated sequence {name}, seen at {format_instant(last.event.time, 2)})"
        )
        headline = f"Sequence {name} got another reply from the cluster than from a twin without faults"
        is_twin_wrong = last.comparison.twin == last.comparison.cluster and not last.comparison.is_specified
        if last.comparison.is_specified:
            headline = f"Sequence {name} got a reply that the specification does not allow"
        elif is_twin_wrong:
            headline = f"Sequence {name} got a wrong reply, also from a twin without faults"
        return Witness(
            text,
            list(map(_as_operation, self._steps)),
            headline,
            list(self._story()),
            guarantee=guarantee,
            since_ns=self._began_ns(self._earliest_cause()),
            seen_ns=last.event.time,
            program="\n".join(self._program()),
            shards=frozenset(last.comparison.shards),
            needs_no_fault=is_twin_wrong or last.violated == CONFORMS,
            is_scripted=True,
            has_fresh_data=self._earliest_cause() == 0,
        )

    def _subject(self) -> str:
        if self._last.operation == CONTENTS:
            where = "" if self._last.comparison.is_specified else " on a node without faults"
            return f"the stored data differs from what the acknowledged writes left{where}"
        calls = self._decisive_calls()
        call = shorten(calls[0].rpartition("await ")[2].removeprefix("# "), SHOWN_CHARACTERS_MAX) if calls else ""
        if self._last.operation == RETRY:
            return f"the cluster did not recognise the retry of the acknowledged {call}"
        return call + self._loss_of(self._last) if len(calls) == 1 and call != str(self._last) else str(self._last)

    def _decisive_calls(self) -> Sequence[str]:
        """A step of retries, and one with a specification, ends with the call that differs."""
        is_last_call = self._last.operation == RETRY or self._last.comparison.is_specified
        return self._calls[-1][-1:] if is_last_call else self._calls[-1]

    def _original(self) -> int | None:
        """Return the index of the step whose call the last step has retried."""
        if self._last.operation != RETRY or not self._calls[-1]:
            return None
        call = self._calls[-1][-1].rpartition("await ")[2]
        return next(index for index, calls in enumerate(self._calls) if any(line.endswith(call) for line in calls))

    def _earliest_cause(self) -> int:
        """Return the index of the step from which the faults are listed.

        That is the last time that the same check passed. A fault before it may have damaged a replica, but that shows
        only after another one has made it lead. Any other step can depend on hidden state from any earlier write.
        """
        if (match := self._last_match()) is not None:
            return match
        original = self._original()
        return original if original is not None and original < len(self._steps) - 1 else 0

    def _last_match(self) -> int | None:
        """Return the index of the last step that made the same check of the contents or of a retry, and passed."""
        if self._last.operation not in (RETRY, CONTENTS):
            return None
        matches = [index for index, step in enumerate(self._steps[:-1]) if step.operation == self._last.operation]
        if self._last.operation == RETRY:
            matches = [index for index in matches if set(self._decisive_calls()) <= set(self._calls[index])]
        return matches[-1] if matches else None

    def _began_ns(self, index: int) -> int:
        """An event marks the end of its step. The quickest step shows from when the steps' own times count."""
        zero_ns = min(step.event.time - 1e9 * step.comparison.step.at_s for step in self._steps)
        return round(zero_ns + 1e9 * self._steps[index].comparison.step.at_s)

    def _related_steps(self) -> list[int]:
        """Choose the retried write, or else the latest writes of the same objects, preferably with what differs."""
        earlier = range(len(self._steps) - 1)
        if (original := self._original()) is not None and original in earlier:
            return [original]
        # Long data is shown only by its start, and at greater length in a reply than in a call.
        words = {word[:KEPT_BYTES] if "..." in word else word for word in QUOTED.findall(self._last.difference)}
        # A place in a reply, or the differing step, names an object as the arguments of the other steps do.
        names = set(NAME.findall(self._last.difference.partition(" was ")[0])) | _names_in(self._last)

        def count_mentions(index: int) -> int:
            return len(words.intersection(QUOTED.findall(" ".join(self._calls[index]))))

        def relevance(index: int) -> tuple[bool, int, bool]:
            was_accepted = not str(self._steps[index].comparison.cluster).startswith("error ")
            return was_accepted, count_mentions(index), not names.isdisjoint(_names_in(self._steps[index]))

        writes = [index for index in earlier if self._calls[index] and self._steps[index].operation != RETRY]
        if self._last.operation != CONTENTS and (objects := _objects_in(self._calls[-1])):
            writes = [index for index in writes if count_mentions(index) or _may_use_any(self._calls[index], objects)]
        writes.sort(key=relevance)
        return sorted(writes[-EARLIER_STEPS_MAX:])

    def _story(self) -> Iterator[str]:
        shown = [*self._related_steps(), len(self._steps) - 1]
        yield from _summarise(self._faults_between(min(self._earliest_cause(), shown[0]), shown[0]))
        for index, following in itertools.pairwise(shown):
            yield from self._annotate(index, _excerpt(self._calls[index]))
            skipped = [self._steps[other].operation for other in range(index + 1, following) if self._calls[other]]
            if skipped:
                yield f"# {format_count(len(skipped), 'further step')}: {', '.join(dict.fromkeys(skipped))}"
            yield from _summarise(self._faults_between(index, following))
        # The reads of the contents would crowd out the writes, and the witness's text names the one that differs.
        if self._last.operation == CONTENTS:
            yield f"# the contents differed at {format_instant(self._began_ns(shown[-1]))}{self._since_last_match()}"
        else:
            yield from self._annotate(shown[-1], _excerpt(self._decisive_calls()), self._since_last_match())

    def _since_last_match(self) -> str:
        """Say what has happened since the same check last passed, which has probably brought the difference out."""
        last, match = len(self._steps) - 1, self._last_match()
        if match is None:
            return ""
        writes = dict.fromkeys(self._steps[index].operation for index in range(match + 1, last) if self._calls[index])
        return (
            f"; the same check last passed at {format_instant(self._began_ns(match))}; "
            f"writes since: {', '.join(writes) or 'none'}"
        )

    def _program(self) -> Iterator[str]:
        yield "# Paste this into `python -m asyncio`, in the environment that `tenfold env` prints."
        yield "from tenfold import Client"
        yield from self._set_up
        yield "client = Client()"
        yield "await client.start()"
        for index, calls in enumerate(self._calls):
            yield from (f"# fault: {fault}" for fault in self._faults_between(max(0, index - 1), index))
            for line in self._annotate(index, _fold_repeats(calls)):
                # An interactive interpreter needs an empty line after a compound statement.
                yield line + "\n" if line.startswith(("for ", "with ")) else line
        yield f"# {self._last.difference}"
        if (last := self._last.comparison).is_specified and not is_wrong(last.cluster):
            yield f"# allowed: {msgspec.json.encode(last.twin).decode()}"
            yield f"# actual:  {msgspec.json.encode(last.cluster).decode()}"

    def _faults_between(self, first: int, last: int) -> list[NodeFault]:
        """Return the faults from one step to another. One that hit the step that differs counts as before it."""
        start_ns, end_ns = (
            self._last.event.time if self._steps[index] is self._last else self._began_ns(index)
            for index in (first, last)
        )
        return [fault for fault in self._faults if start_ns < fault.time_ns <= end_ns]

    def _annotate(self, index: int, calls: Sequence[str], remark: str = "") -> list[str]:
        """Return a step's calls, with its time and its reply in a comment."""
        if not calls:
            return []
        step = self._steps[index]
        comment = f"{step.operation} at {format_instant(self._began_ns(index))}{self._loss_of(step)}"
        if step is not self._last and step.comparison.cluster is not None and step.operation != RETRY:
            comment += f": {show(step.comparison.cluster)}"
        return [*calls[:-1], f"{calls[-1]}  # {comment}{remark}"]

    def _loss_of(self, step: RecordedStep) -> str:
        loss = step.comparison.step.loss
        return "" if loss is Loss.NONE else f" [first reply {loss}]"


def _objects_in(calls: Sequence[str]) -> set[str]:
    """Return the names of the sequence's keys, locks, queues and so on that the calls spell out."""
    return {text for call in calls for text in QUOTED.findall(call) if NAME_PREFIX in text}


def _may_use_any(calls: Sequence[str], objects: Collection[str]) -> bool:
    """A call that names no object, such as an acknowledgement, may use any. A name may be the prefix of a scan."""
    own = _objects_in(calls)
    return not own or any(first.startswith(second) or second.startswith(first) for first in own for second in objects)


def _names_in(step: RecordedStep) -> set[str]:
    """Return the words of a step's textual arguments, among which are the names of its objects."""
    texts = (str(value) for value in step.comparison.step.arguments.values() if isinstance(value, str | list))
    return {word for text in texts for word in NAME.findall(text) if not word.isdigit()}


def _summarise(faults: Sequence[NodeFault]) -> Iterator[str]:
    if faults:
        omission = "...; " if len(faults) > STORY_FAULTS_MAX else ""
        yield f"{FAULTS_COMMENT}{omission}{'; '.join(map(str, faults[-STORY_FAULTS_MAX:]))}"


def _fold_repeats(calls: Sequence[str]) -> list[str]:
    folded = []
    for call, repeats in itertools.groupby(calls):
        count = len(list(repeats))
        folded += [f"for _ in range({count}): {call}"] if count > 1 and call.startswith("await ") else [call] * count
    return folded


def _excerpt(calls: Sequence[str]) -> list[str]:
    lines = [shorten(call, SHOWN_CHARACTERS_MAX) for call in _fold_repeats(calls)]
    if len(lines) <= STORY_CALLS_MAX + 2:
        return lines
    return [*lines[:STORY_CALLS_MAX], f"# {format_count(len(lines) - STORY_CALLS_MAX - 1, 'further call')}", lines[-1]]


def _as_operation(step: RecordedStep) -> Operation:
    event, comparison = step
    times = event.index, event.index, event.time, event.time
    reply = step.difference or show(comparison.cluster)
    return Operation(comparison.number, step.operation, event.key or "", "ok", *times, reply)
