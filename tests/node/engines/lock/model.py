"""A reference model of the lock state machine: linear searches, no indexes, and tokens that are never forgotten."""

from tenfold.cluster.errors import Code
from tenfold.proto.gen.lock_pb2 import EXCLUSIVE, SEMAPHORE, SHARED, LockEvent, LockResult


class ModelClaim:
    """An attempt that holds (`token`) or waits."""

    def __init__(self, request, index, now_ms):
        self.name = request.name
        self.lease = request.lease
        self.attempt = request.attempt
        self.owner = request.owner
        self.actor = request.actor or request.owner
        self.mode = request.mode
        self.capacity = request.capacity
        self.permits = request.permits or 1
        self.delay_ms = request.delay_ms
        self.until_ms = now_ms + request.wait_ms
        self.index = index
        self.token = 0


def is_compatible(claim, others):
    if claim.mode == SEMAPHORE:
        return sum(other.permits for other in others) + claim.permits <= claim.capacity
    return all(claim.mode == other.mode == SHARED for other in others)


class LockModel:
    """Each command method returns the expected LockResult, or the Code of the expected error."""

    def __init__(self, limits):
        self.limits = limits
        self.leases = {}
        self.claims = []  # in the order of their requests
        self.delays = {}
        self.last_tokens = {}
        self.lingering = set()  # free, but their last token is ahead of the log
        self.events = {}  # attempt -> kind, token
        self.changed = set()
        self.ended_in_part = False  # whether the last pulse removed only some claims of a lease

    def begin_entry(self):
        self.events = {}
        self.changed = set()
        self.ended_in_part = False

    def holders(self, name):
        return sorted(
            (claim for claim in self.claims if claim.name == name and claim.token),
            key=lambda claim: (claim.token, claim.lease, claim.attempt),
        )

    def queue(self, name):
        return [claim for claim in self.claims if claim.name == name and not claim.token]

    def is_live(self, claim, now_ms):
        return self.leases[claim.lease] > now_ms and (claim.token > 0 or claim.until_ms > now_ms)

    def apply(self, command, index, now_ms):
        kind = command.WhichOneof("command")
        return getattr(self, str(kind))(getattr(command, str(kind)), index, now_ms)

    def acquire(self, request, index, now_ms):
        limits = self.limits
        name = request.name
        expires_ms = now_ms + request.ttl_ms
        lease_exists = request.lease in self.leases
        if (lease_exists and self.leases[request.lease] <= now_ms) or not (lease_exists or request.new_lease):
            return Code.UNKNOWN_LEASE
        lease_claims = [claim for claim in self.claims if claim.lease == request.lease]
        for claim in lease_claims:
            if claim.attempt == request.attempt:
                if claim.name != name:
                    return Code.INVALID_ARGUMENT
                if claim.until_ms > now_ms:
                    claim.until_ms = max(claim.until_ms, now_ms + request.wait_ms)
                return self._renew_and_describe(claim, expires_ms)
        claim = ModelClaim(request, index, now_ms)
        held = self.holders(name)
        queue = self.queue(name)
        for other in held + queue:
            if (other.mode == SEMAPHORE) != (claim.mode == SEMAPHORE) or other.capacity != claim.capacity:
                return Code.LOCK_MODE_DIFFERS
        held_by_same_owner = held and held[0].mode == EXCLUSIVE and held[0].owner == request.owner
        reenters = request.reentrant and held_by_same_owner and any(self.is_live(other, now_ms) for other in held)
        free = not queue and name not in self.delays and is_compatible(claim, held)
        if not free and not reenters and not request.wait_ms:
            if lease_exists:
                self.leases[request.lease] = max(self.leases[request.lease], expires_ms)
            return self._unavailable(name, now_ms)
        used = {claim.name for claim in self.claims} | set(self.delays) | self.lingering
        if len(used | {name}) > limits.locks_max or len(lease_claims) >= limits.lease_attempts_max:
            return Code.LOCK_TABLE_FULL
        if not lease_exists and len(self.leases) >= limits.lock_leases_max:
            return Code.LOCK_TABLE_FULL
        if not free and not reenters:
            if len(queue) >= limits.lock_waiters_max:
                return Code.TOO_MANY_WAITERS
            if self.would_deadlock(claim, now_ms):
                return Code.DEADLOCK
        self.claims.append(claim)
        if reenters:
            claim.token, claim.mode = held[0].token, EXCLUSIVE
            self.changed.add(name)
        elif free:
            self._grant(claim, index)
        if reenters or free:
            self.settle(name, index, now_ms)
        return self._renew_and_describe(claim, expires_ms)

    def _unavailable(self, name, now_ms):
        delay_ms = max(0, self.delays.get(name, 0) - now_ms)
        return LockResult(waiters=len(self.queue(name)), delay_remaining_ms=delay_ms)

    def _renew_and_describe(self, claim, expires_ms):
        self.leases[claim.lease] = max(self.leases.get(claim.lease, 0), expires_ms)
        before = self.queue(claim.name).index(claim) if not claim.token else 0
        return LockResult(granted=claim.token > 0, token=claim.token, waiting=not claim.token, waiters=before)

    def _grant(self, claim, index):
        claim.token = self.last_tokens[claim.name] = max(index, self.last_tokens.get(claim.name, 0) + 1)
        self.changed.add(claim.name)

    def would_deadlock(self, new_waiter, now_ms):
        """Return whether the wait-for graph has a path from `new_waiter` back to its own actor."""

        def blocking_actors(claim):
            queue = self.queue(claim.name)
            before = queue[: queue.index(claim)] if claim in queue else queue
            up_to_claim = [claim, *(other for other in before if self.is_live(other, now_ms))]
            held = [other for other in self.holders(claim.name) if self.is_live(other, now_ms)]

            def is_blocked_by(waiter, holder):
                already_held = [
                    other for other in held if other.actor == waiter.actor != holder.actor and waiter.mode == SEMAPHORE
                ]
                if waiter.permits + sum(other.permits for other in already_held) > waiter.capacity:
                    already_held = []  # it waits for itself
                return not is_compatible(waiter, [holder, *already_held])

            return {holder.actor for holder in held if any(is_blocked_by(waiter, holder) for waiter in up_to_claim)}

        waits = [other for other in self.claims if not other.token and self.is_live(other, now_ms)]
        reached = set()
        frontier = blocking_actors(new_waiter) - {new_waiter.actor}
        while frontier:
            actor = frontier.pop()
            reached.add(actor)
            for wait in waits:
                if wait.actor == actor:
                    frontier |= blocking_actors(wait) - reached - {actor}
        return new_waiter.actor in reached

    def renew(self, request, index, now_ms):
        if self.leases.get(request.lease, 0) <= now_ms:
            return Code.UNKNOWN_LEASE
        self.leases[request.lease] = max(self.leases[request.lease], now_ms + request.ttl_ms)
        return LockResult()

    def release(self, request, index, now_ms):
        result = LockResult()
        matches = [claim for claim in self.claims if (claim.lease, claim.attempt) == (request.lease, request.attempt)]
        if matches and matches[0].name != request.name:
            return Code.INVALID_ARGUMENT
        if matches and matches[0].token and request.reason:
            return LockResult(granted=True, token=matches[0].token)
        if matches:
            if not matches[0].token:
                kind = LockEvent.DEADLOCK if request.reason else LockEvent.CANCELLED
                self.events[request.lease, request.attempt] = (kind, 0)
            self.remove(matches)
            self.settle(request.name, index, now_ms)
            result.released = True
        if request.end_lease and not any(claim.lease == request.lease for claim in self.claims):
            self.leases.pop(request.lease, None)
        return result

    def end_lease(self, request, index, now_ms):
        if request.lease not in self.leases:
            return LockResult()
        removed = [claim for claim in self.claims if claim.lease == request.lease]
        if request.unclean or request.expired:
            self.start_delays(removed, now_ms)
        self.events |= {(claim.lease, claim.attempt): (LockEvent.CANCELLED, 0) for claim in removed if not claim.token}
        if request.expired:
            self.events |= {(claim.lease, claim.attempt): (LockEvent.LOST, claim.token) for claim in removed}
        self.remove(removed)
        del self.leases[request.lease]
        for name in {claim.name for claim in removed}:
            self.settle(name, index, now_ms)
        return LockResult(released=True)

    def force_release(self, request, index, now_ms):
        removed = [claim for claim in self.holders(request.name) if request.token in (0, claim.token)]
        if not removed and (request.token or request.name not in self.delays):
            return self._unavailable(request.name, now_ms)
        self.events |= {(claim.lease, claim.attempt): (LockEvent.LOST, claim.token) for claim in removed}
        self.remove(removed)
        if not request.token:
            self.delays.pop(request.name, None)
        self.settle(request.name, index, now_ms)
        return LockResult(released=True)

    def remove(self, removed):
        self.claims = [claim for claim in self.claims if claim not in removed]
        self.changed |= {claim.name for claim in removed if claim.token}

    def settle(self, name, index, now_ms):
        while name not in self.delays and (queue := self.queue(name)):
            first = queue[0]
            if not self.is_live(first, now_ms):
                expired = self.leases[first.lease] <= now_ms
                self.events[first.lease, first.attempt] = (LockEvent.LOST if expired else LockEvent.TIMED_OUT, 0)
                self.remove([first])
            elif is_compatible(first, self.holders(name)):
                self._grant(first, index)
                self.events[first.lease, first.attempt] = (LockEvent.GRANTED, first.token)
            else:
                break
        self.lingering.discard(name)
        if (
            self.last_tokens.get(name, 0) > index
            and not any(claim.name == name for claim in self.claims)
            and name not in self.delays
        ):
            self.lingering.add(name)

    def pulse(self, index, now_ms):
        budget = self.limits.pulse_keys_max
        touched = set()

        def cost(name):
            first = name not in touched
            touched.add(name)
            return 1 + len(self.queue(name)) if first else 1

        for expires_ms, lease in sorted((ms, lease_id) for lease_id, ms in self.leases.items()):
            if expires_ms > now_ms or budget <= 0:
                break
            budget -= 1
            lease_claims = sorted(
                (claim for claim in self.claims if claim.lease == lease), key=lambda claim: claim.attempt
            )
            removed = []
            for claim in lease_claims:
                if budget > 0 or not removed:
                    budget -= cost(claim.name)
                    removed.append(claim)
            self.events |= {(claim.lease, claim.attempt): (LockEvent.LOST, claim.token) for claim in removed}
            self.start_delays(removed, now_ms)
            self.remove(removed)
            if removed == lease_claims:
                del self.leases[lease]
            else:
                self.ended_in_part = True
        timed_out = [claim for claim in self.claims if not claim.token and claim.until_ms <= now_ms]
        for claim in sorted(timed_out, key=lambda other: (other.until_ms, other.lease, other.attempt)):
            if budget > 0:
                budget -= cost(claim.name)
                self.events[claim.lease, claim.attempt] = (LockEvent.TIMED_OUT, 0)
                self.remove([claim])
        for until_ms, name in sorted((ms, name) for name, ms in self.delays.items()):
            if until_ms <= now_ms and budget > 0:
                budget -= cost(name)
                del self.delays[name]
        for name in touched | {name for name in self.lingering if self.last_tokens[name] <= index}:
            self.settle(name, index, now_ms)

    def start_delays(self, removed, now_ms):
        for claim in removed:
            if claim.token and claim.delay_ms:
                self.delays[claim.name] = max(self.delays.get(claim.name, 0), now_ms + claim.delay_ms)

    def deadlines(self):
        return [
            *self.leases.values(),
            *self.delays.values(),
            *(claim.until_ms for claim in self.claims if not claim.token),
        ]

    def has_due_deadline(self, now_ms):
        return any(end_ms <= now_ms for end_ms in self.deadlines())
