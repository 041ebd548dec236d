"""Reconstructs from a history who held each lock, and what is known about when each hold ended.

The history is the record of a run of the lock workload. A token is normally the index of the Raft log entry that
granted it, so it shows where the hold starts. The end is rarely known exactly, so each hold collects two kinds of
observation:

- Lower bounds: the hold was still valid at some point, as its lease or a write under its token shows.
- Upper bounds: the hold was over by some point, as the change feed or the next grant shows.

An observation gives a log index, a time, or both. Where an end or an order is unknown, no observation is made, so
missing information never causes a violation.

An attempt is one request of a lease for a lock; it may take several calls. The change feed is a shard's stream of
changes of holder. A `believe` operation is a holder's own note of until when it relies on its lock.

To give up a lock is to release it, end its lease, confirm with a last write, or learn that it is lost. A forced release
is an operator's removal of a holder. A lock-delay keeps a lock unavailable for a while after a lease has expired.

In an operation, `f` is its name, the `type` `info` means an unknown outcome, and `held` says whether a release removed
anything. `invoked_ns` and `done_ns` are its start and end, and NEVER_NS is later than any time or index. The `version`
of a `gap` event is the log index up to which the feed was discarded.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise

from tenfold.chaos.base.report.clock import format_instant, shown_s
from tenfold.chaos.selftest.checkers.excuses import blame_machine
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import NEVER_NS, Event, History, Operation
from tenfold.chaos.selftest.services.lock.clients.census import Census, Claim, read_censuses
from tenfold.chaos.selftest.services.lock.holds import (
    CONFIRM,
    EXCLUSIVE,
    GIVE_UP_OPERATIONS,
    INVARIANTS,
    LEASE_OPERATIONS,
    RESEND,
    SAME_SHARD_FENCES,
    UNKNOWN_LOWER_BOUND,
    AttemptId,
    Hold,
    HolderChange,
    Invariant,
    LeaseInShard,
    Observation,
    Renewal,
)


class Evidence:
    """A history, indexed for the checks, and the violations found so far.

    `drift` is the fraction by which a shard's time may run faster than real time.
    """

    def __init__(self, history: History, drift: float) -> None:
        self.drift = drift
        self.is_strict: bool = history.header.options.get("strict_timing", True)
        """Whether limits in real time count. They do in the simulator and up to 0.6.0, which lack the option."""
        self.violations: list[Witness] = []
        self.undecided: list[tuple[Invariant, str]] = []
        self.censuses = read_censuses(history)
        self._reported_claims: set[tuple[Invariant, str, int, int]] = set()
        self.operations = history.operations
        self.acquires: dict[str, dict[AttemptId, list[Operation]]] = defaultdict(lambda: defaultdict(list))
        """By lock name and attempt."""
        self.renewals: dict[LeaseInShard, list[Renewal]] = defaultdict(list)
        self.give_ups: dict[LeaseInShard, list[Operation]] = defaultdict(list)
        self.forced_releases: dict[str, list[Operation]] = defaultdict(list)
        """By lock name: those that succeeded or may have."""
        self.same_shard_writes: dict[tuple[str, int], list[Operation]] = defaultdict(list)
        """By lock name and token: the writes under a lock to keys in the lock's own shard."""
        self.feed: dict[str, list[HolderChange]] = defaultdict(list)
        """By lock name, in the order in which the change feed reported them."""
        self.last_feed_index: dict[int, int] = defaultdict(int)
        """By shard: the highest log index that its change feed has reported."""
        self.feed_gap_index: dict[int, int] = defaultdict(int)
        """By shard: the log index up to which events of its change feed may be missing."""
        for operation in history.operations:
            self._add_operation(operation)
        for event in history.feed:
            self._add_feed_event(event)
        self.holds = {name: self._reconstruct_holds(name) for name in self.acquires}
        """By lock name, in token order."""
        self._locks_per_attempt = Counter(chain.from_iterable(self.acquires.values()))
        self._commit_progress = _find_commit_progress(history.operations)

    def committed_by_ns(self, shard: int, log_index: int) -> int:
        """Return when a reply first showed that the shard had committed this index, or NEVER_NS."""
        replies = self._commit_progress[shard]
        position = bisect_left(replies, log_index, key=lambda reply: reply.lock_reply.index)
        return replies[position].done_ns if position < len(replies) else NEVER_NS

    def is_part_of_group(self, acquire: Operation) -> bool:
        """Return whether a call asked for several locks. The history records its outcome for each of them."""
        return self._locks_per_attempt[acquire.lock_request.lease, acquire.lock_request.attempt] > 1

    def report(
        self, invariant: Invariant, name: str, text: str, *operations: Operation, seen_in: Census | None = None
    ) -> None:
        """Record a violation for the lock `name`. `text` describes it, and `operations` are its proof."""
        witness = Witness(
            f"{invariant}: {name}: {text}",
            operations,
            INVARIANTS[invariant],
            seen_ns=seen_in.done_ns if seen_in else None,
            invariant=invariant,
            subject=name,
        )
        self.violations.append(witness)

    def report_undecided(self, invariant: Invariant, text: str) -> None:
        """Record what would be a violation if the test machine had not lagged."""
        self.undecided.append((invariant, blame_machine(text)))

    def report_claim(
        self, invariant: Invariant, claim: Claim, text: str, *operations: Operation, seen_in: Census
    ) -> None:
        """Record a violation whose `text` has the claim as its subject, unless an earlier census has shown it."""
        key = (invariant, claim.name, claim.lease, claim.attempt)
        if key not in self._reported_claims:
            self._reported_claims.add(key)
            self.report(invariant, claim.name, f"{claim} {text}", *operations, seen_in=seen_in)

    def with_calls(self, claims: Iterable[Claim]) -> Iterator[tuple[Claim, Operation]]:
        """Yield each claim with its acquire. One that an earlier run left in the cluster has none, and is skipped."""
        for claim in claims:
            if calls := self.acquires.get(claim.name, {}).get((claim.lease, claim.attempt)):
                yield claim, calls[0]

    def censuses_between(self, shard: int, start_ns: int, end_ns: int) -> list[Census]:
        """Return the censuses of a shard that began and ended within the interval."""
        censuses = self.censuses.get(shard, [])
        first = bisect_right(censuses, start_ns, key=lambda census: census.started_ns)
        return censuses[first : bisect_left(censuses, end_ns, key=lambda census: census.done_ns)]

    def acknowledged_renewals(self, lease: int, shard: int) -> list[Operation]:
        calls = (renewal.call for renewal in self.renewals[lease, shard])
        return [call for call in calls if call.f == "renew" and call.type == "ok"]

    def may_be_given_up(self, acquire: Operation, by_ns: int) -> bool:
        """Return whether its client or an operator had asked by then to end what `acquire` obtained."""
        is_forced = self.first_forced_ns(acquire.key, acquire.invoked_ns) <= by_ns
        return is_forced or any(give_up.invoked_ns <= by_ns for give_up in self.abandonments_of(acquire, 0))

    def shortest_real_ns(self, shard_ms: int) -> int:
        """Return the least real time that passes while a shard counts `shard_ms` milliseconds."""
        return int(shard_ms * 1e6 * (1 - self.drift))

    def all_holds(self) -> Iterator[Hold]:
        return chain.from_iterable(self.holds.values())

    def abandonments_of(self, acquire: Operation, since_ns: int) -> Iterator[Operation]:
        """Yield the operations since `since_ns` that gave up this attempt, or its whole lease in that shard."""
        for give_up in self.give_ups[acquire.lock_request.lease, acquire.shard or 0]:
            name = give_up.lock_request.name if give_up.f == "put" else give_up.key
            is_same_attempt = name == acquire.key and give_up.lock_request.attempt == acquire.lock_request.attempt
            if give_up.invoked_ns >= since_ns and (give_up.f == "end" or is_same_attempt):
                yield give_up

    def decisive_renewal(self, hold: Hold, before_ns: int) -> Renewal | None:
        """Return the request that determines when the hold's lease expires, among those sent before `before_ns`.

        That is the one whose TTL ends last. Return None if there is none or if it did not succeed, because the expiry
        is then uncertain: even a refused acquire may renew the lease. A `believe` operation renews nothing.
        """
        requests = [
            renewal
            for renewal in self.renewals[hold.request.lease, hold.shard]
            if renewal.call.invoked_ns < before_ns and _may_have_renewed(renewal.call)
        ]
        last = max(requests, key=lambda renewal: renewal.expires_ns, default=None)
        return last if last is not None and last.call.type == "ok" else None

    def feed_has_gap_during(self, hold: Hold) -> bool:
        """Return whether events may be missing since the hold began, so that the feed cannot show when it ended."""
        return self.feed_gap_index[hold.shard] >= hold.grant_index

    def first_forced_ns(self, name: str, requested_ns: int) -> int:
        """Return from when an operator may have taken away a lock requested at `requested_ns`, or NEVER_NS.

        A forced release counts unless it completed before the request. One of unknown outcome always counts.
        """
        forces = self.forced_releases[name]
        times = (force.invoked_ns for force in forces if force.type == "info" or force.done_ns >= requested_ns)
        return min(times, default=NEVER_NS)

    # Indexing

    def _add_operation(self, operation: Operation) -> None:
        """Add an operation to every index that it belongs to. An acquire and a confirm each belong to two."""
        request = operation.lock_request
        lease_in_shard = (request.lease, operation.shard or 0)
        if operation.f == "acquire":
            self.acquires[operation.key][request.lease, request.attempt].append(operation)
        if operation.f in LEASE_OPERATIONS or operation.f == RESEND:
            expires_ns = operation.invoked_ns + request.ttl_ms * 1_000_000
            self.renewals[lease_in_shard].append(Renewal(operation, self._trusted_until_ns(operation), expires_ns))
        if operation.f in GIVE_UP_OPERATIONS or (operation.f == "put" and request.fence == CONFIRM):
            self.give_ups[lease_in_shard].append(operation)
        if operation.f == "force" and operation.type != "fail":
            self.forced_releases[operation.key].append(operation)
        if operation.f == "put" and request.fence in SAME_SHARD_FENCES:
            self.same_shard_writes[request.name, request.token].append(operation)

    def _trusted_until_ns(self, operation: Operation) -> int:
        """Return until when the holder relies on its lease after `operation`, or would be entitled to.

        Return 0 for an operation that is not known to have succeeded, and for a resent acquire.
        """
        if operation.type != "ok" or operation.f == RESEND:
            return 0
        # A `believe` note renews nothing, and a holder that was paused may record it after the time that it states.
        # `lacks_renewals` is set only in histories of version 0.1, which do not record the client's renewals.
        if operation.lock_request.lacks_renewals or operation.f == "believe":
            return operation.lock_reply.until_ns
        return max(
            operation.lock_reply.until_ns, operation.invoked_ns + self.shortest_real_ns(operation.lock_request.ttl_ms)
        )

    def _add_feed_event(self, event: Event) -> None:
        """Index a change of holder or a gap, and report a change that is out of order.

        For a shared lock, an event names one holder, not always the newest.
        """
        shard = event.shard or 0
        index = event.lock.index if event.lock else 0
        if event.f == "gap":
            self.feed_gap_index[shard] = max(index, self.feed_gap_index[shard])
            return
        assert event.lock is not None and event.key is not None
        changes = self.feed[event.key]
        if changes and index <= changes[-1].log_index:
            self.report(
                Invariant.LOG, event.key, f"the change feed reports index {index} after {changes[-1].log_index}"
            )
        changes.append(
            HolderChange(index, event.time, event.lock.lease, event.lock.attempt, event.lock.token, event.index)
        )
        self.last_feed_index[shard] = max(index, self.last_feed_index[shard])

    # Reconstructing holds

    def _reconstruct_holds(self, name: str) -> list[Hold]:
        """Return one hold for each token that a lease was granted, however many of its acquires returned that token.

        The holds are in token order and have all their observations. Violations of the token order are reported.
        """
        grants = self._group_grants(name)
        holds = [self._build_hold(name, token, calls) for (_, token), calls in grants.items()]
        holds.sort(key=lambda hold: hold.token)
        _tighten_grant_times(holds)
        self._check_token_order(holds)
        for position, hold in enumerate(holds):
            conflicting = (later for later in holds[position + 1 :] if hold.is_exclusive or later.is_exclusive)
            successor = next(conflicting, None)
            if successor is not None:
                self._observe_successor(hold, successor)
        return holds

    def _group_grants(self, name: str) -> dict[tuple[int, int], list[Operation]]:
        """Return a lock's successful acquires by lease and token. Report each attempt that got several tokens."""
        grants: dict[tuple[int, int], list[Operation]] = defaultdict(list)
        for (lease, attempt), calls in self.acquires[name].items():
            successes = [call for call in calls if call.type == "ok"]
            for call in successes:
                grants[lease, call.lock_reply.token].append(call)
            tokens = list(dict.fromkeys(call.lock_reply.token for call in successes))
            # After a forced release, a repeated call may be granted the lock again, with a new token.
            if len(tokens) > 1 and self.first_forced_ns(name, requested_ns=0) == NEVER_NS:
                self.report(
                    Invariant.TOKEN,
                    name,
                    f"attempt {attempt} of lease {lease:x} received several tokens: {tokens}",
                    *successes,
                )
        return grants

    def _check_token_order(self, holds: Sequence[Hold]) -> None:
        """Check that tokens are unique and increase in real time. `holds` must be in token order."""
        for hold, later in reversed(list(pairwise(holds))):
            if later.token == hold.token:
                self.report(
                    Invariant.TOKEN, hold.name, f"{hold} and {later} have the same token", hold.call, later.call
                )
            if later.granted_by_ns < hold.call.invoked_ns:
                self.report(
                    Invariant.TOKEN,
                    hold.name,
                    f"{hold} was requested after {later} had been granted",
                    later.call,
                    hold.call,
                )

    def _build_hold(self, name: str, token: int, grants: Sequence[Operation]) -> Hold:
        """Create a hold from `grants`, the acquires that returned its token.

        It gets all observations except the one of the next grant.
        """
        request = min(grants, key=lambda grant: grant.invoked).lock_request
        first_call = self.acquires[name][request.lease, request.attempt][0]
        first_reply_ns = min(grant.done_ns for grant in grants)
        first_call_got_token = first_call.type == "ok" and first_call.lock_reply.token == token
        grant_index = token  # A token is the log index of its grant, unless the reply names another.
        if first_call_got_token and first_call.lock_reply.index:
            grant_index = first_call.lock_reply.index
        forced_ns = self.first_forced_ns(name, first_call.invoked_ns)
        hold = Hold(first_call, token, grant_index, granted_by_ns=first_reply_ns, given_up_ns=NEVER_NS)
        grants_by_attempt = {grant.lock_request.attempt: grant for grant in grants}
        self._observe_releases(hold, grants_by_attempt.values(), forced_ns)
        self._observe_lease(hold)
        self._observe_writes(hold, first_reply_ns)
        if not self.feed_has_gap_during(hold):
            self._observe_feed(hold)
        return hold

    def _observe_releases(self, hold: Hold, acquires: Iterable[Operation], forced_ns: int) -> None:
        """Set the hold's `given_up_ns`, and note where in the log it was released.

        `acquires` has one successful call for each attempt that shares the hold, as reentrant attempts do. The holder
        gives the hold up with the last of these attempts. An operator may have ended it from `forced_ns` on.
        """
        last_given_up_ns = 0
        may_be_reentrant = any(
            calls[0].lock_request.reentrant
            for (lease, _), calls in self.acquires[hold.name].items()
            if lease == hold.request.lease
        )
        for acquire in acquires:
            give_ups = list(self.abandonments_of(acquire, hold.call.invoked_ns))
            given_up_ns = min((give_up.invoked_ns for give_up in give_ups), default=NEVER_NS)
            last_given_up_ns = max(last_given_up_ns, given_up_ns)
            for give_up in give_ups:
                if give_up.done_ns >= forced_ns:
                    continue  # after a forced release, it may have ended a different hold
                if may_be_reentrant and give_up.f != "end":
                    continue  # another attempt may still hold the lock
                _observe_release(hold, give_up)
        hold.given_up_ns = min(forced_ns, last_given_up_ns)

    def _observe_lease(self, hold: Hold) -> None:
        """Note that the hold lasted for as long as its holder could rely on the lease."""
        renewals = self.renewals[hold.request.lease, hold.shard]
        until_ns = min(hold.given_up_ns, max(renewal.trusted_until_ns for renewal in renewals))
        renewal = next(renewal for renewal in renewals if renewal.trusted_until_ns >= until_ns)
        text = f"its holder relied on it until {_format_moment(until_ns)}"
        hold.lower_bounds.append(Observation(None, UNKNOWN_LOWER_BOUND, until_ns, text, [renewal.call]))

    def _observe_writes(self, hold: Hold, first_reply_ns: int) -> None:
        """Bound the hold's end by the fenced writes in the lock's shard, whose versions are indexes of the same log.

        A refusal counts only if the write was sent after `first_reply_ns`, when the holder learned of the grant.
        """
        for write in self.same_shard_writes[hold.name, hold.token]:
            if write.type == "ok":
                text = f"{write.key} accepted {write.value!r} under it at version {write.version}"
                index = write.version or UNKNOWN_LOWER_BOUND
                hold.lower_bounds.append(Observation(Invariant.FENCE, index, UNKNOWN_LOWER_BOUND, text, [write]))
            elif write.error == "STALE_TOKEN" and first_reply_ns < write.invoked_ns:
                text = f"{write.key} refused {write.value!r} under it at {_format_moment(write.done_ns)}"
                hold.upper_bounds.append(Observation(Invariant.FENCE, NEVER_NS, write.done_ns, text, [write]))

    def _observe_feed(self, hold: Hold) -> None:
        """Follow the change feed from the grant to the first event with no holder or with a conflicting one.

        That event bounds the hold's end. If the feed reports the grant, this also sets `seen_in_feed` and may lower
        `granted_by_ns`. It is a violation if the feed has passed the index of an exclusive grant without reporting it.
        """
        changes = self.feed.get(hold.name, ())
        grant = next((change for change in changes if _reports_hold(change, hold)), None)
        if grant is not None:
            hold.seen_in_feed = True
            hold.granted_by_ns = min(hold.granted_by_ns, grant.ns)
        elif hold.is_exclusive:
            if hold.grant_index < self.last_feed_index[hold.shard]:
                self.report(Invariant.LOG, hold.name, f"the change feed does not report {hold}", hold.call)
            return
        end = next((change for change in changes if self._ends_hold(change, hold)), None)
        if end is None:
            return
        holder = f"lease {end.lease:x}" if end.lease else "nobody"
        text = f"{holder} held it from index {end.log_index}, as the change feed reported at {_format_moment(end.ns)}"
        hold.upper_bounds.append(
            Observation(Invariant.EARLY, end.log_index, end.ns, text, [end.as_operation(hold.name)])
        )
        if hold.is_exclusive:
            text = f"the change feed reports it until index {end.log_index}"
            hold.lower_bounds.append(Observation(Invariant.LOG, end.log_index, UNKNOWN_LOWER_BOUND, text))

    def _ends_hold(self, change: HolderChange, hold: Hold) -> bool:
        """Return whether `change` comes after the grant and shows a state in which the hold cannot exist."""
        if change.log_index <= hold.grant_index or _reports_hold(change, hold):
            return False
        if hold.is_exclusive or not change.lease:
            return True
        calls = self.acquires[hold.name].get((change.lease, change.attempt), [])
        return bool(calls) and calls[0].lock_request.mode == EXCLUSIVE

    def _observe_successor(self, hold: Hold, successor: Hold) -> None:
        """Note that the hold was over by `successor`, the next conflicting grant.

        If the hold has a lock-delay and had not been given up by then, its lease must have expired. It was then over at
        least that delay before the grant.
        """
        text = f"{successor} had been granted by {_format_moment(successor.granted_by_ns)}"
        hold.upper_bounds.append(
            Observation(Invariant.OVERLAP, successor.grant_index, successor.granted_by_ns, text, [successor.call])
        )
        delay_ns = self.shortest_real_ns(hold.request.delay_ms)
        if delay_ns and successor.granted_by_ns < hold.given_up_ns:
            text = f"{text}, within a delay of {hold.request.delay_ms} ms"
            hold.upper_bounds.append(
                Observation(Invariant.DELAY, NEVER_NS, successor.granted_by_ns - delay_ns, text, [successor.call])
            )


def _find_commit_progress(operations: Iterable[Operation]) -> dict[int, list[Operation]]:
    """Return, by shard and in order of arrival, the replies whose log index is higher than that of any earlier one."""
    progress: dict[int, list[Operation]] = defaultdict(list)
    replies = (operation for operation in operations if operation.type == "ok" and operation.lock_reply.index)
    for reply in sorted(replies, key=lambda operation: operation.done_ns):
        earlier = progress[reply.shard or 0]
        if not earlier or reply.lock_reply.index > earlier[-1].lock_reply.index:
            earlier.append(reply)
    return progress


def _may_have_renewed(call: Operation) -> bool:
    """Return whether a call may have extended its lease. A `believe` note and a failed renewal did not."""
    is_failed_renewal = call.f == "renew" and call.type == "fail"
    return call.f != "believe" and not is_failed_renewal


def _tighten_grant_times(holds: Sequence[Hold]) -> None:
    """Lower each hold's `granted_by_ns` to that of the next one. `holds` are in token order, the order of granting."""
    for hold, later in reversed(list(pairwise(holds))):
        hold.granted_by_ns = min(hold.granted_by_ns, later.granted_by_ns)


def _reports_hold(change: HolderChange, hold: Hold) -> bool:
    """Return whether a feed event names this hold as the holder."""
    return change.token == hold.token and change.lease == hold.request.lease


def _observe_release(hold: Hold, give_up: Operation) -> None:
    """Bound the hold's end by the log index at which `give_up` released it, if that index is known."""
    index = _release_index(give_up)
    if not index:
        return
    text = f"it was released at index {index}"
    hold.upper_bounds.append(Observation(Invariant.LOG, index, give_up.done_ns, text, [give_up]))
    if give_up.f != "end":  # An expiry may have removed some of a lease's holds before the lease was ended.
        text = f"it was still held when it was released at index {index}"
        hold.lower_bounds.append(Observation(Invariant.LOG, index, UNKNOWN_LOWER_BOUND, text, [give_up]))


def _release_index(give_up: Operation) -> int:
    """Return the log index at which an operation released something, or 0 if it is not known to have done so."""
    if give_up.type != "ok":
        return 0
    if give_up.f == "put":
        return give_up.version or 0
    return give_up.lock_reply.index if give_up.held else 0


def _format_moment(time_ns: float) -> str:
    return f"{shown_s(time_ns) * 1000:.1f} ms" if shown_s(time_ns) >= 0 else format_instant(time_ns, 4)
