"""The model of one key: a register in which every write gets a version, and versions only grow.

A put returns its version. A get returns the value and its version (0 if the key is absent). A compare-and-set returns
the new version, or the version that it found instead, which is an observation too. Values are unique, so a value
identifies its write, and the observations together reveal the version of most writes with an unknown outcome.

`check_key` checks that this object is linearizable, with versions that increase strictly in the order of the writes
(a version is a log index). The versions fix the order of all observed writes in advance, so the search hardly branches.

A delete returns its version too, or 0 if the key was absent already, in which case it is only an observation.

A write with an unknown outcome whose value was never seen matters in two cases only. It may have produced an *orphan*,
a version that was observed without its value, or it may have created the key that a delete found. In any other place,
an order that contains the write is still valid without it, so the search does not try it there.

`check_durability` checks that no acknowledged write is missing from the final read after healing.

The operations come from a history, the record of a chaos run. Healing is the end of the run, when all faults are
undone. A mismatch is a compare-and-set (`cas`) that was refused because it found another version than `expected`.

`invoked` and `completed` are the indexes of an operation's two events in the history.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.linearizability import STEPS_MAX, Interval, SearchResult, find_linearization
from tenfold.chaos.selftest.history import Operation
from tenfold.cluster.errors import Code

OPERATIONS = frozenset({"put", "get", "cas", "delete"})

ABSENT_VERSION = 0
"""The version of a key that does not exist."""


class UncheckableHistory(ValueError):
    """The history breaks an assumption of this checker. `event` is the index of the bad event, or 0 if unknown."""

    def __init__(self, event: int | None, problem: str) -> None:
        super().__init__(problem)
        self.event = event or 0


class _Contradiction(Exception):
    """Responses that no order can explain. The message describes the last of the `culprits`."""

    def __init__(self, reason: str, *culprits: Operation) -> None:
        super().__init__(f"{reason}: {describe(culprits[-1])}")
        self.culprits = list(culprits)


class State(NamedTuple):
    """The state of the register during the search. The version identifies the value."""

    version: int | None
    """None after a write whose version is unknown."""
    last_known_version: int
    """The next write must have a higher version."""


INITIAL = State(version=ABSENT_VERSION, last_known_version=ABSENT_VERSION)


class KeyFinding(NamedTuple):
    """The verdict on one key."""

    key: str
    verdict: Verdict
    reason: str
    operations: list[Operation]
    """On a violation, the operations that the reason refers to."""


def group_by_key(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    """Group operations by key, keeping their order. Raises UncheckableHistory for a non-register operation."""
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.f not in OPERATIONS:
            raise UncheckableHistory(operation.invoked, f"{operation.f!r} is not a register operation")
        by_key[operation.key].append(operation)
    return dict(by_key)


def check_key(operations: list[Operation], steps_max: int = STEPS_MAX) -> KeyFinding:
    """Check that the operations of one key are linearizable. There must be at least one.

    The verdict is `unknown` if the search needs more than `steps_max` steps. Raises UncheckableHistory if an operation
    lacks a required field, or if two writes have the same value.
    """
    key = operations[0].key
    try:
        register = _Register(operations)
    except _Contradiction as contradiction:
        return KeyFinding(key, Verdict.VIOLATION, str(contradiction), contradiction.culprits)
    outcome = register.search(steps_max)
    if outcome.verdict is Verdict.VIOLATION:
        assert outcome.blocked is not None
        culprit = register.operations[outcome.blocked]
        return KeyFinding(key, Verdict.VIOLATION, f"no order of the operations explains {describe(culprit)}", [culprit])
    reason = f"the checker gave up after {outcome.steps} steps" if outcome.verdict is Verdict.UNKNOWN else ""
    return KeyFinding(key, outcome.verdict, reason, [])


def find_wrong_refusals(operations: list[Operation]) -> Iterator[Operation]:
    """Yield the compare-and-sets of one key that were refused although it had the expected version throughout.

    This covers services such as S3, whose refusal does not report the version and so takes no part in the search.
    """
    successes = [operation for operation in operations if operation.type == "ok"]
    version_by_value = {op.value: op.version or ABSENT_VERSION for op in successes if op.value is not None}
    writes = [operation for operation in operations if operation.is_write and operation.type != "fail"]
    deletes = [write for write in writes if write.f == "delete" and not has_found_nothing(write)]

    def version_of(write: Operation) -> int | None:
        return write.version if write.value is None else version_by_value.get(write.value)

    for cas in operations:
        if cas.f != "cas" or cas.error != Code.CONDITION_FAILED.name:
            continue
        expected = cas.expected or ABSENT_VERSION
        sightings = [success for success in successes if success.version == expected and success not in deletes]
        was_current = expected == ABSENT_VERSION or any(seen.done_ns < cas.invoked_ns for seen in sightings)
        later = [seen for seen in sightings if seen.invoked_ns > cas.done_ns]
        current_since = expected  # the version of the write that brought about the expected state
        if expected == ABSENT_VERSION:  # Unlike a version, absence can return.
            current_since = max((d.version or 0 for d in deletes if d.done_ns < cas.invoked_ns), default=expected)
            pending = [delete for delete in deletes if delete.type == "info" or delete.done_ns >= cas.invoked_ns]
            later = [seen for seen in later if all(delete.invoked_ns > seen.done_ns for delete in pending)]
        stayed_current = bool(later) or all(
            (version := version_of(write)) is not None and version <= current_since
            for write in writes
            if write.invoked_ns <= cas.done_ns
        )
        if was_current and stayed_current:
            yield cas


def has_found_nothing(operation: Operation) -> bool:
    """Return whether this is a get, a delete or a mismatch that found the key absent."""
    return operation.version == ABSENT_VERSION and (operation.type == "ok" or operation.is_mismatch)


def acknowledged_writes(operations: Iterable[Operation]) -> list[Operation]:
    """Return the writes that have certainly changed their key."""
    return [op for op in operations if op.is_write and op.type == "ok" and not has_found_nothing(op)]


def describe(operation: Operation) -> str:
    """Describe an operation and its response in one line."""
    request = f"{operation.f} by process {operation.process}"
    if operation.f == "get":
        if operation.type != "ok":
            return f"{request}: {operation.error or 'no answer'}"
        return f"{request}: {operation.value if operation.version else 'absent'} (version {operation.version})"
    if operation.f == "cas":
        request += f" of {operation.value} on version {operation.expected}"
    elif operation.value is not None:
        request += f" of {operation.value}"
    if operation.f == "delete" and has_found_nothing(operation):
        return f"{request}: already absent"
    if operation.type == "ok":
        return f"{request}: ok" + (f" (version {operation.version})" if operation.version is not None else "")
    if operation.is_mismatch:
        return f"{request}: refused, version {operation.version} found"
    outcome = "failed" if operation.type == "fail" else "outcome unknown"
    return f"{request}: {outcome} ({operation.error or 'no answer'})"


class _Register:
    """The input of the linearizability search for one key.

    `operations` are the operations that the search must consider, and `intervals` are their calls and returns. `step`
    applies one of them to a state, using what all responses together reveal about the versions of the writes.
    """

    def __init__(self, operations: list[Operation]) -> None:
        """Index the writes by what the responses reveal.

        Raises _Contradiction if no order can explain the responses, and UncheckableHistory if they are malformed.
        """
        self._write_by_value = _index_writes(operations)
        self._version_by_value: dict[str, int] = {}
        self._first_seen_by_version: dict[int, Operation] = {}
        """For each version, the first operation that showed it together with its value, or its delete."""
        for operation in operations:
            self._learn_from_response(operation)
        proved_versions = self._versions_proved_by_cas(operations)
        self._orphans = proved_versions - self._first_seen_by_version.keys() - {ABSENT_VERSION}
        """The versions whose value was never seen. Writes with an unknown outcome must have produced them."""
        versions = sorted(self._first_seen_by_version.keys() | self._orphans)
        self._next_version = dict(pairwise([ABSENT_VERSION, *versions]))
        """For each observed version, the next higher one."""
        self._deletions = {version for version, seen in self._first_seen_by_version.items() if seen.f == "delete"}
        self.operations = sorted(filter(self._is_relevant, operations), key=lambda operation: operation.invoked)
        self.intervals = list(self._build_intervals())

    def search(self, steps_max: int) -> SearchResult:
        """Search for a linearization.

        Most violations remain even if unknown writes may take effect any number of times. That is tested first, because
        it need not try the many ways of spending them.
        """
        if any(interval.follows is not None for interval in self.intervals):
            repeatable = [interval._replace(is_repeatable=True) for interval in self.intervals]
            outcome = find_linearization(repeatable, self.step, INITIAL, steps_max)
            if outcome.verdict is Verdict.VIOLATION:
                return outcome
        return find_linearization(self.intervals, self.step, INITIAL, steps_max)

    def _build_intervals(self) -> Iterator[Interval]:
        """Yield the intervals, with what spares the search from trying every subset of the unknown writes."""
        last_alike: dict[str, int] = {}  # Unobserved puts are interchangeable, as are deletes and creations.
        for index, operation in enumerate(self.operations):
            if operation.type != "info":
                yield Interval(operation.invoked, operation.completed, is_read=operation.f == "get")
            elif operation.expected or operation.value in self._version_by_value:  # Its version never returns.
                yield Interval(operation.invoked, None, is_repeatable=True)
            else:
                yield Interval(operation.invoked, None, follows=last_alike.get(operation.f))
                last_alike[operation.f] = index

    def _learn_from_response(self, operation: Operation) -> None:
        """Note the value and version in an operation's response. Raises _Contradiction or UncheckableHistory."""
        if operation.f == "cas" and operation.expected is None:
            raise UncheckableHistory(operation.invoked, "a compare-and-set without an expected version")
        if operation.type != "ok" and not operation.is_mismatch:
            return
        if operation.version is None:
            raise UncheckableHistory(operation.completed, f"the response to a {operation.f} has no version")
        if operation.f == "delete":
            if operation.version != ABSENT_VERSION:
                self._claim_version(operation, operation.version)
        elif not operation.is_mismatch:
            self._bind_version(operation, operation.value, operation.version)
        elif operation.version == operation.expected:
            raise _Contradiction("a compare-and-set was refused although it found the expected version", operation)

    def _bind_version(self, operation: Operation, value: str | None, version: int) -> None:
        """Note that `value` and `version` belong to the same write. Raises _Contradiction if they cannot.

        `operation` is the operation that showed them. `value` is None if it is a read that found the key absent.
        """
        if value is None:
            if version != ABSENT_VERSION:
                raise _Contradiction("a read found the key absent but returned a version", operation)
            return
        write = self._write_by_value.get(value)
        if write is None:
            raise _Contradiction("a read returned a value that was never written", operation)
        if write.type == "fail":
            raise _Contradiction("a read returned the value of a failed write", write, operation)
        if version == ABSENT_VERSION:
            raise _Contradiction("a value was returned without a version", operation)
        first_version = self._version_by_value.setdefault(value, version)
        if first_version != version:
            reason = f"one write took effect twice, as versions {first_version} and {version}"
            raise _Contradiction(reason, self._first_seen_by_version[first_version], operation, write)
        self._claim_version(operation, version)

    def _claim_version(self, operation: Operation, version: int) -> None:
        """Note the first operation that shows a version. Raises _Contradiction if another value has that version."""
        earlier = self._first_seen_by_version.setdefault(version, operation)
        if earlier.value != operation.value:
            raise _Contradiction(f"version {version} belongs to two writes: {describe(earlier)}", earlier, operation)

    def _versions_proved_by_cas(self, operations: list[Operation]) -> set[int]:
        """Return the versions that the register must have had, according to the compare-and-sets."""
        versions = set()
        for operation in operations:
            if operation.is_mismatch:
                versions.add(operation.version or ABSENT_VERSION)
            elif operation.f == "cas" and operation.value in self._version_by_value:
                # It took effect, even if its caller never learned that.
                versions.add(operation.expected or ABSENT_VERSION)
        return versions

    def _is_relevant(self, operation: Operation) -> bool:
        """Return whether the operation observed something or may have had an effect that was observed."""
        if operation.type == "ok" or operation.is_mismatch:
            return True
        if operation.type == "fail" or operation.f == "get":
            return False
        is_observed = operation.value in self._version_by_value
        return is_observed or operation.f == "delete" or bool(self._orphans or self._deletions)

    def step(self, state: Hashable, index: int) -> State | None:
        """Return the state after `self.operations[index]`, or None if its response contradicts `state`."""
        assert isinstance(state, State)
        operation = self.operations[index]
        if operation.f == "get" or operation.type == "fail":  # The only relevant failures are mismatches.
            return state if state.version == operation.version else None
        if operation.f == "delete":
            return self._delete(state, operation)
        if operation.f == "cas" and state.version != operation.expected:
            return None
        return self._write(state, operation.value or "")

    def _write(self, state: State, value: str) -> State | None:
        """Return the state after a write of `value`, or None if that write cannot come next or would not matter."""
        next_version = self._next_version.get(state.last_known_version)
        if next_version is None:
            return None
        if value in self._version_by_value:
            return State(next_version, next_version) if self._version_by_value[value] == next_version else None
        if next_version in self._orphans:
            return State(next_version, next_version)
        is_found_by_delete = state.version == ABSENT_VERSION and next_version in self._deletions
        return State(None, state.last_known_version) if is_found_by_delete else None

    def _delete(self, state: State, delete: Operation) -> State | None:
        """Return the state after a delete, or None if it cannot come next or would not matter."""
        if state.version == ABSENT_VERSION:
            return state if has_found_nothing(delete) else None
        if delete.type == "info":
            return State(ABSENT_VERSION, state.last_known_version)
        assert delete.version is not None
        is_next = delete.version == self._next_version.get(state.last_known_version)
        return State(ABSENT_VERSION, delete.version) if is_next else None


def _index_writes(operations: list[Operation]) -> dict[str, Operation]:
    """Return the writes by value. Raises UncheckableHistory unless every write has a unique value."""
    writes: dict[str, Operation] = {}
    for operation in operations:
        if operation.f in ("get", "delete"):
            continue
        value = operation.value
        if value is None:
            raise UncheckableHistory(operation.invoked, f"a {operation.f} without a value")
        if value in writes:
            raise UncheckableHistory(operation.invoked, f"value {value!r} is written twice; values must be unique")
        writes[value] = operation
    return writes


# -- durability --------------------------------------------------------------------------------------------------------


class LostWrite(NamedTuple):
    """An acknowledged write, and the final read or later write that does not reflect it."""

    write: Operation
    proof: Operation


class Durability(NamedTuple):
    """What became of the acknowledged writes."""

    acknowledged: int
    lost: list[LostWrite]
    unread: list[str]
    """The keys without a successful final read. Nothing is known about their writes."""


def check_durability(operations_by_key: Mapping[str, list[Operation]]) -> Durability:
    """Find lost writes. A write survived if the last final read of its key returned it or a later version."""
    acknowledged = 0
    lost: list[LostWrite] = []
    unread = []
    for key, operations in operations_by_key.items():
        writes = acknowledged_writes(operations)
        acknowledged += len(writes)
        final_reads = [operation for operation in operations if operation.final and operation.type == "ok"]
        if final_reads:
            deletes = [op for op in operations if op.f == "delete" and op.type != "fail"]
            lost += [LostWrite(write, final_reads[-1]) for write in writes if _is_lost(write, final_reads[-1], deletes)]
        else:
            unread.append(key)
    return Durability(acknowledged, lost, unread)


def _is_lost(write: Operation, final_read: Operation, deletes: Iterable[Operation]) -> bool:
    """Return whether the final read shows an older version than the write, or another value at its version."""
    assert write.version is not None and final_read.version is not None
    if final_read.version == ABSENT_VERSION:  # That is older than any write, unless a delete may have followed it.
        return not any(delete.type == "info" or (delete.version or 0) >= write.version for delete in deletes)
    if final_read.version == write.version:
        return final_read.value != write.value
    return final_read.version < write.version
