"""The specification of locks: which replies docs/services/locks.md and the Python reference allow.

`selftest/specification.py` explains the vocabulary. The state covers the locks of one shard, and one client that makes
one call at a time, except that calls of `acquire` may keep waiting. The client gives each request metadata of its own,
which here also stands for the `Held` that the request returns. The workload's checker covers automatic renewals.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Any

from tenfold.chaos.selftest.specification import (
    ANY,
    ROUNDING_S,
    Between,
    Call,
    Chosen,
    Fields,
    OneOf,
    Refused,
    Specification,
    Timer,
    require,
)

NAME_BYTES_MAX = 256
TTL_S_MIN = 0.1
TTL_S_MAX = 86_400
DELAY_S_MAX = 60
CAPACITY_MAX = 1024
TRUSTED_SHARE = 0.9
"""A holder relies on each renewal for this share of the TTL."""

Record = dict[str, Any]


@dataclass(eq=False)
class Lease:
    ttl: float
    timer: Timer
    trust: Timer  # It ends when the holder considers the lease lost.
    has_lost_a_lock: bool = False
    may_have_ended: bool = False
    is_tended: bool = False  # A session and a waiting client also renew their leases in passing.

    def extend(self, call: Call, seconds: float) -> None:
        """A renewal never shortens a lease."""
        left = call.time_left(self.timer)
        if min(self.timer.seconds, left.highest) <= seconds or (left.lowest < seconds and call.may()):
            self.timer = call.start_timer(seconds)

    def is_live(self, call: Call) -> bool:
        """A lease that has run out is refused, although its locks may be freed only a moment later."""
        return not (call.may_be_due(self.timer) and call.may())


@dataclass(eq=False)
class Claim:
    """A request for one lock. It holds the lock once it has a token."""

    name: str
    lease: Lease
    metadata: bytes
    mode: str = "exclusive"
    capacity: int = 0
    permits: int = 0
    owner: str | None = None
    actor: str | None = None
    reentrant: bool = False
    delay: float = 0
    token: Chosen | None = None

    def conflicts_with(self, other: Claim) -> bool:
        return "exclusive" in (self.mode, other.mode)


@dataclass
class Lock:
    holders: list[Claim] = field(default_factory=list)
    waiters: list[Claim] = field(default_factory=list)  # in the order of their requests
    delays: list[Timer] = field(default_factory=list)
    last_token: Chosen = field(default_factory=lambda: Chosen(value=0))
    causes: list[str] = field(default_factory=list)  # why holders have left since the latest watch began

    def has_space_for(self, claim: Claim) -> bool:
        if self.delays:
            return False
        if claim.mode == "semaphore":
            return sum(holder.permits for holder in self.holders) + claim.permits <= claim.capacity
        return not any(map(claim.conflicts_with, self.holders))

    def admits(self, call: Call, claim: Claim) -> bool:
        """Return whether a new claim gets the lock at once. A reentrant one joins its owner's exclusive hold."""
        if any(other.capacity != claim.capacity for other in self.holders + self.waiters):
            raise Refused("LOCK_MODE_DIFFERS")
        for holder in self.holders:
            if (
                claim.reentrant
                and (holder.owner, holder.mode) == (claim.owner, "exclusive")
                and holder.lease.is_live(call)
            ):
                claim.mode, claim.token = "exclusive", holder.token
                return True
        return not self.waiters and self.has_space_for(claim)

    def grant(self, claim: Claim) -> None:
        """Each new holder gets a higher token than all earlier ones."""
        if claim.token is None:
            claim.token = self.last_token = Chosen(above=self.last_token.value or self.last_token.above or 0)
        self.holders.append(claim)

    def serve_waiters(self) -> None:
        """No waiter overtakes another, even if there is space for it."""
        while self.waiters and self.has_space_for(self.waiters[0]):
            self.grant(self.waiters.pop(0))

    def remove(self, claims: Sequence[Claim], cause: str) -> bool:
        self.holders = [claim for claim in self.holders if claim not in claims]
        self.waiters = [claim for claim in self.waiters if claim not in claims]
        for claim in claims:
            claim.lease.has_lost_a_lock |= cause != "released"
        self.causes += [cause] if claims and cause not in self.causes else []
        self.serve_waiters()
        return bool(claims)

    def advance(self, call: Call) -> None:
        """End the leases and delays whose timers have fired. A holder's `delay` follows its lease."""
        while True:
            due: list[Claim | Timer] = [claim for claim in self.holders if claim.lease.timer.has_fired]
            due += [delay for delay in self.delays if delay.has_fired]
            if not due:
                return
            order_matters = self.waiters and any(isinstance(one, Claim) and one.delay for one in due)
            ended = call.either(due) if order_matters else due[0]
            if isinstance(ended, Timer):
                self.delays.remove(ended)
                self.serve_waiters()
                continue
            if ended.delay:
                timer = ended.lease.timer
                self.delays.append(replace(timer, seconds=timer.seconds + ended.delay, has_fired=False))
                call.has_fired(self.delays[-1])
            self.remove([ended], "expired")

    def held_with(self, token: int) -> list[Claim]:
        return [claim for claim in self.holders if claim.token and claim.token.value == token]


class LocksSpecification(Specification):
    """`client.lock`, its `Held` objects and sessions, and a counter in the same shard that tokens protect."""

    atomic = ("increment",)

    def __init__(self) -> None:
        self.locks: dict[str, Lock] = defaultdict(Lock)
        self.sessions: dict[int, Lease] = {}
        self.in_use: dict[bytes, list[Claim]] = {}  # each `Held` that was neither released nor abandoned
        self.waiting: dict[bytes, Claim] = {}  # the calls of `acquire` that have not returned
        self.counter = 0

    def _advance(self, call: Call) -> None:
        """Decide once for each timer whether it has fired, and then let the locks follow."""
        leases = dict.fromkeys(claim.lease for lock in self.locks.values() for claim in lock.holders)
        for timer in [lease.timer for lease in leases] + [one for lock in self.locks.values() for one in lock.delays]:
            call.has_fired(timer)
        for lock in self.locks.values():
            lock.advance(call)

    def _holds(self, claim: Claim) -> bool:
        return claim in self.locks[claim.name].holders

    def _hand_over(self, claims: list[Claim]) -> object:
        """The caller gets a `Held`. Return its tokens."""
        self.in_use[claims[0].metadata] = claims
        return {claim.name: claim.token for claim in claims}

    # Acquiring

    def acquire(
        self,
        call: Call,
        names: Sequence[str],
        *,
        how: Record,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        wait: str | float = "never",
        wait_ms: int | None = 0,
        mode: str = "exclusive",
        owner: str | None = None,
    ) -> object:
        """Return the token of each lock. A refused group leaves none of its locks held."""
        _refuse_if(wait != "never" and wait_ms != 0)
        overrides = {"mode": how["mode"] if mode == "exclusive" else mode, "owner": owner or how["owner"]}
        waits = wait != "never" or wait_ms != 0
        return self._take(call, _claims(names, _new_lease(call, ttl, ttl_ms), how | overrides), waits=waits)

    def hold(
        self,
        call: Call,
        names: Sequence[str],
        *,
        ttl: float = 10,
        wait: str | float = "forever",
        mode: str = "exclusive",
        capacity: int = 0,
        permits: int = 0,
        owner: str | None = None,
        actor: str | None = None,
        metadata: bytes = b"",
        reentrant: bool = False,
        delay: float = 0,
        how: Record | None = None,
        on_lost: object = None,
        cancel_on_lost: bool = False,
    ) -> object:
        """Enter the block. It ends with `leave`, or with `notice_loss`."""
        options = how or {"delay_ms": 1000 * delay, **locals()}
        return self._take(call, _claims(names, _new_lease(call, ttl), options), waits=wait != "never")

    def campaign(
        self, call: Call, name: str, value: bytes, *, ttl: float = 10, wait: str | float = "forever"
    ) -> object:
        """The leader is the holder of an exclusive lock."""
        return self.hold(call, [name], ttl=ttl, wait=wait, metadata=value)

    def run_once_every(self, call: Call, name: str, work: object, *, every: float) -> object:
        """Wait for one run. Its lock is left to expire, so the next run begins at least `every` seconds later."""
        self._advance(call)
        lock = self.locks[name]
        require(not lock.holders, "the period of the previous run had not ended")
        lock.grant(claim := Claim(name, _new_lease(call, every), b""))
        return claim.token

    def _take(self, call: Call, claims: list[Claim], *, waits: bool) -> object:
        self._advance(call)
        for claim in claims:
            lock = self.locks[claim.name]
            if not lock.admits(call, claim):
                if not waits:
                    raise Refused("LOCK_HELD", type="LockHeld", waiters=len(lock.waiters))
                self._detect_deadlock(call, claim)
                return "timed out"
        for claim in claims:
            self.locks[claim.name].grant(claim)
        return self._hand_over(claims)

    # Waiting

    def start_waiting(self, call: Call, name: str, *, how: Record, ttl: float) -> None:
        """A call of `acquire` with `wait="forever"`, up to when the lock lists it."""
        (claim,) = _claims([name], _new_lease(call, ttl), how)
        claim.lease.is_tended = True
        self._advance(call)
        if self.locks[name].admits(call, claim):
            self.locks[name].grant(claim)
        else:
            self._detect_deadlock(call, claim)
            self.locks[name].waiters.append(claim)
        self.waiting[claim.metadata] = claim

    def finish_waiting(self, call: Call, held: bytes) -> object:
        """That call returns."""
        self._advance(call)
        claim = self.waiting.pop(held)
        require(claim.token, "it was not this waiter's turn")
        return self._hand_over([claim])

    def stop_waiting(self, call: Call, held: bytes) -> None:
        """That call is cancelled. It gives up its place, or the lock if that has been granted."""
        self._advance(call)
        claim = self.waiting.pop(held)
        self.locks[claim.name].remove([claim], "released")

    def _detect_deadlock(self, call: Call, claim: Claim) -> None:
        """A reported deadlock exists. One that involves a semaphore, or only the caller itself, may be missed."""
        if self._is_in_cycle(claim, is_certain=True) or (self._is_in_cycle(claim, is_certain=False) and call.may()):
            raise Refused("DEADLOCK", type="Deadlock")

    def _is_in_cycle(self, claim: Claim, *, is_certain: bool) -> bool:
        waiters = [claim]
        for waiter in waiters:  # The loop also reaches those that it adds.
            blockers = self.locks[waiter.name].holders
            if is_certain:
                blockers = [one for one in blockers if waiter.conflicts_with(one) and one.actor != waiter.actor]
            actors = {blocker.actor for blocker in blockers} - {None}
            if claim.actor in actors:
                return True
            everyone = [other for lock in self.locks.values() for other in lock.waiters]
            waiters += [other for other in everyone if other.actor in actors and other not in waiters]
        return False

    # Using a `Held`

    def renew(self, call: Call, held: bytes) -> None:
        """A holder learns of a forced release in the background, and may renew its lease until then."""
        claims = self.in_use.get(held)
        if not claims or (not all(map(self._holds, claims)) and call.may()):
            raise Refused("LEASE_LOST", type="LeaseLost")
        lease = claims[0].lease
        lease.extend(call, lease.ttl)
        lease.trust = call.start_timer(TRUSTED_SHARE * lease.ttl)

    def inspect(self, call: Call, held: bytes) -> object:
        """Return `lost`, `remaining_s`, and the number of `notices` that a function of `when_lost` has had."""
        self._advance(call)
        if not (claims := self.in_use.get(held)):
            return Fields(remaining_s=0, notices=Between(0, 1))
        lease = claims[0].lease
        if call.reply["lost"] and (call.may_be_due(lease.trust) or not all(map(self._holds, claims))):
            return Fields(remaining_s=0, notices=Between(0, 1))
        used_s = 0 if lease.is_tended else (call.start_s - lease.trust.end_s) * call.clock_ratio
        remaining_s = Between(call.time_left(lease.trust).lowest, lease.trust.seconds - used_s + ROUNDING_S)
        return {"lost": False, "remaining_s": remaining_s, "notices": 0}

    def abandon(self, call: Call, held: bytes) -> None:
        """The locks stay held until the lease expires."""
        del self.in_use[held]

    def _give_up(self, call: Call, held: bytes) -> tuple[bool, list[Claim]]:
        """Release the locks. Return whether any was held, and the claims of those that were lost."""
        self._advance(call)
        claims = self.in_use.pop(held, [])
        lost = [claim for claim in claims if not self._holds(claim)]
        for claim in filter(self._holds, claims):
            self.locks[claim.name].remove([claim], "released")
        return len(lost) < len(claims), lost

    def release(self, call: Call, held: bytes) -> object:
        """A holder that has not learned of its loss gets an error if another client has the lock by now."""
        was_held, lost = self._give_up(call, held)
        if any(self.locks[claim.name].holders for claim in lost) and call.may():
            raise Refused("NOT_HOLDER")
        return was_held

    def resign(self, call: Call, held: bytes) -> object:
        return self.release(call, held)

    def leave(self, call: Call, held: bytes, *, raises: bool = False) -> None:
        """The end of a block of `hold` reports a lost lock, unless the block itself raises."""
        _, lost = self._give_up(call, held)
        if lost and not raises:
            raise Refused("LEASE_LOST", type="LeaseLost")

    def notice_loss(self, call: Call, held: bytes) -> object:
        """A block waits for `held.lost`, or is cancelled by `cancel_on_lost`. Either way, `on_lost` is called once."""
        if call.may_be_due(self.in_use[held][0].lease.trust):
            self.abandon(call, held)
        else:
            require(self._give_up(call, held)[1], "a lock that was still held was reported as lost")
        return {"ending": "error LEASE_LOST", "lost": True, "remaining_s": 0, "notices": 1}

    def confirm(self, call: Call, held: bytes, names: Sequence[str]) -> object:
        """Increment the counter and release one lock, or do neither. Reentrant holders keep the lock.

        A lease ends with its last lock. A session that has not yet learned of a forced release may then be lost.
        """
        _refuse_if(len(names) > 1)
        if held not in self.in_use:
            raise Refused("LEASE_LOST", type="LeaseLost")
        if not all(map(self._holds, self.in_use[held])):
            raise Refused(call.either(["STALE_TOKEN", "LEASE_LOST"]))
        lease = self.in_use[held][0].lease
        self._give_up(call, held)
        is_unused = all(claim.lease is not lease for lock in self.locks.values() for claim in lock.holders)
        lease.may_have_ended |= is_unused and lease.has_lost_a_lock
        self.counter += 1
        return self.counter

    # Sessions

    def session(
        self, call: Call, session: int, *, ttl: float | None = None, ttl_ms: int | None = None, on_lost: object = None
    ) -> None:
        self.sessions[session] = _new_lease(call, ttl, ttl_ms)
        self.sessions[session].is_tended = True

    def _session(self, call: Call, session: int) -> Lease:
        if session not in self.sessions or (self.sessions[session].may_have_ended and call.may()):
            raise Refused("LEASE_LOST", type="LeaseLost")
        return self.sessions[session]

    def acquire_in_session(self, call: Call, session: int, names: Sequence[str], *, how: Record) -> object:
        return self._take(call, _claims(names, self._session(call, session), how), waits=False)

    def renew_session(self, call: Call, session: int) -> None:
        lease = self._session(call, session)
        lease.trust = call.start_timer(TRUSTED_SHARE * lease.ttl)

    def end_session(self, call: Call, session: int, *, is_block: bool = False) -> object:
        """Return how often `on_lost` was called, which needs the loss of the whole lease. A block reports any loss."""
        self._advance(call)
        lease = self.sessions.pop(session, None)
        session_claims = [claim for claims in self.in_use.values() for claim in claims if claim.lease is lease]
        was_lost = not all(map(self._holds, session_claims))
        self.in_use = {held: claims for held, claims in self.in_use.items() if claims[0].lease is not lease}
        for lock in self.locks.values():
            lock.remove([claim for claim in lock.holders if claim.lease is lease], "released")
        if is_block and (was_lost or ((lease is None or lease.has_lost_a_lock) and call.may())):
            raise Refused("LEASE_LOST", type="LeaseLost")
        return Between(0, 1) if lease and lease.may_have_ended else 0

    # Using a token, from any process

    def renew_token(
        self, call: Call, name: str, token: int, lease: bytes, *, ttl: float | None = None, ttl_ms: int | None = None
    ) -> None:
        """Here `lease` is the `Held` whose lease it is."""
        renewed = _new_lease(call, ttl, ttl_ms)
        self._advance(call)
        claims = [claim for claim in self.locks[name].held_with(token) if claim.metadata == lease]
        if not claims or not claims[0].lease.is_live(call):
            raise Refused("LEASE_LOST", type="LeaseLost")
        claims[0].lease.extend(call, renewed.ttl)

    def release_token(self, call: Call, name: str, token: int) -> object:
        self._advance(call)
        lock = self.locks[name]
        if lock.remove(lock.held_with(token), "revoked"):
            return True
        self._advance(call)  # The client looks again.
        if lock.holders:
            raise Refused("NOT_HOLDER")
        return False

    def force_release(self, call: Call, name: str, token: int | None = None) -> object:
        """No delay follows. Without a token, the call also ends one that has begun."""
        self._advance(call)
        lock = self.locks[name]
        if token is not None:
            return lock.remove(lock.held_with(token), "revoked")
        was_delayed, lock.delays = bool(lock.delays), []
        return lock.remove(lock.holders, "revoked") or was_delayed

    def read_counter(self, call: Call, *, if_fence: Sequence[Any] | None = None) -> object:
        """The lock's own shard accepts only the token of a current holder. A group needs one for each lock."""
        self._advance(call)
        for name, token in batched(if_fence or (), 2, strict=True):
            if not any(claim.lease.is_live(call) for claim in self.locks[name].held_with(token)):
                raise Refused("STALE_TOKEN", type="StaleToken")
        return Fields(value=b"%d" % self.counter) if self.counter else None

    def increment(self, call: Call, *, if_fence: Sequence[Any]) -> object:
        self.read_counter(call, if_fence=if_fence)
        self.counter += 1
        return self.counter

    # Inspecting

    def check(self, call: Call, name: str) -> object:
        self._advance(call)
        return self._describe(call, name, call.reply)

    def _describe(self, call: Call, name: str, actual: Record) -> object:
        """Holders are listed in any order."""
        lock = self.locks[name]
        order = [holder["metadata"] for holder in actual.get("holders", ())]
        holders = sorted(
            lock.holders, key=lambda one: order.index(one.metadata) if one.metadata in order else len(order)
        )
        delays = [_milliseconds(call.time_left(delay)) for delay in lock.delays] or [Between(0, 0)]
        return Fields(
            name=name,
            mode=holders[0].mode if holders else ANY,
            capacity=holders[0].capacity if holders else ANY,
            holders=[_describe_holder(call, claim) for claim in holders],
            holders_count=len(holders),
            waiters=[Fields(owner=one.owner or ANY, mode=one.mode, metadata=one.metadata) for one in lock.waiters],
            waiters_count=len(lock.waiters),
            delay_remaining_ms=Between(max(left.lowest for left in delays), max(left.highest for left in delays)),
        )

    def observe(self, call: Call, name: str) -> object:
        """The first item is one of the holders."""
        self._advance(call)
        holders = [_describe_holder(call, claim) for claim in self.locks[name].holders]
        return OneOf(*holders) if holders else None

    def watch(self, call: Call, name: str) -> object:
        holder = self.observe(call, name)
        self.locks[name].causes = []
        return Fields(name=name, holder=holder, cause="")

    def next_change(self, call: Call, name: str, token: int) -> object:
        """The watch reports that the holder of `token` has left. After a broken connection, it has no cause."""
        self._advance(call)
        holder = OneOf(None, Fields(token=Between(1, token - 1)), Fields(token=Between(token + 1)))
        return Fields(name=name, holder=holder, cause=OneOf("", *self.locks[name].causes))

    def list(self, call: Call, prefix: str = "", *, start: str = "", limit: int | None = None) -> object:
        self._advance(call)
        actual = {lock["name"]: lock for lock in call.reply} if isinstance(call.reply, Sequence) else {}
        used = sorted(name for name, lock in self.locks.items() if lock.holders or lock.waiters or lock.delays)
        names = [name for name in used if name.startswith(prefix) and name >= start][:limit]
        return [self._describe(call, name, actual.get(name, {})) for name in names]


def _refuse_if(is_invalid: object) -> None:
    if is_invalid:
        raise Refused("INVALID_ARGUMENT")


def _new_lease(call: Call, ttl: float | None, ttl_ms: int | None = None) -> Lease:
    _refuse_if(ttl is not None and ttl_ms is not None)
    seconds = ttl_ms / 1000 if ttl_ms is not None else 10 if ttl is None else ttl
    _refuse_if(not TTL_S_MIN <= seconds <= TTL_S_MAX)
    return Lease(seconds, call.start_timer(seconds), call.start_timer(TRUSTED_SHARE * seconds))


def _claims(names: Sequence[str], lease: Lease, how: Record) -> list[Claim]:
    """Return the claims of a group, in the order in which every client makes them."""
    options = {name: how[name] for name in ("metadata", "mode", "capacity", "owner", "actor", "reentrant")}
    permits, delay = how["permits"] or 1, how["delay_ms"] / 1000
    _refuse_if(delay > DELAY_S_MAX or not all(0 < len(name.encode()) <= NAME_BYTES_MAX for name in names))
    _refuse_if(how["mode"] == "semaphore" and not permits <= how["capacity"] <= CAPACITY_MAX)
    return [Claim(name, lease, permits=permits, delay=delay, **options) for name in sorted(names)]


def _milliseconds(left: Between) -> Between:
    return Between(max(0, 1000 * left.lowest), max(0, 1000 * left.highest))


def _describe_holder(call: Call, claim: Claim) -> Fields:
    left = _milliseconds(call.time_left(claim.lease.timer))
    return Fields(
        metadata=claim.metadata,
        owner=claim.owner or ANY,
        token=claim.token,
        permits=claim.permits if claim.mode == "semaphore" else ANY,
        remaining_ms=Between(left.lowest, max(left.highest, 1000 * claim.lease.ttl * claim.lease.is_tended)),
    )
