"""Compares the lock state machine with its model under random commands, batches, pulses, restarts and tiny limits."""

import re
from collections import Counter
from dataclasses import fields
from itertools import pairwise
from random import Random

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import Limits
from tenfold.node.replication.state_machine.applier import Outcome
from tenfold.proto.gen.entry_pb2 import Request
from tenfold.proto.gen.lock_pb2 import (
    EXCLUSIVE,
    SEMAPHORE,
    SHARED,
    LockAcquire,
    LockCheck,
    LockCommand,
    LockEndLease,
    LockEvent,
    LockForceRelease,
    LockJoin,
    LockList,
    LockQuery,
    LockRelease,
    LockRenew,
    LockResult,
)
from tests.node.engines.lock.commands import acquire_request
from tests.node.engines.lock.model import LockModel
from tests.node.replication.state_machine.shard_world import BOUNDS, ShardWorld, tiny

NAMES = ("a", "a\x7e", "b", "ü")
CYCLE_STEP = re.compile(r"(\S+): (\S+) -> (\S+)")
STEPS_PER_SEED = 250
BATCH_ORDER = ("acquire", "release", "renew")
"""The order in which the requests of a batch are applied."""

# The cases that the seeds of one test must reach between them. Otherwise the random commands miss too much.
REQUIRED_COVERAGE = (
    "DEADLOCK",
    "INVALID_ARGUMENT",
    "LOCK_MODE_DIFFERS",
    "LOCK_TABLE_FULL",
    "TOO_MANY_WAITERS",
    "UNKNOWN_LEASE",
    "granted",
    "waiting",
    "released",
    "event CANCELLED",
    "event DEADLOCK",
    "event GRANTED",
    "event LOST",
    "event TIMED_OUT",
    "lingering",
    "delayed",
    "several granted at once",
    "several pulses",
    "ended in part",
    "joined",
)


def random_limits(rng):
    bounds = {field.name: field.metadata["test_range"] for field in fields(Limits)}
    return tiny(**{name: rng.randint(*ends) for name, ends in bounds.items() if BOUNDS.fullmatch(name)})


def random_acquire(rng):
    request = LockAcquire(name=rng.choice(NAMES), lease=rng.randint(1, 6), attempt=rng.randint(0, 9))
    request.owner = rng.choice(("x", "y")) if rng.random() < 0.1 else f"w{request.lease}"
    request.mode = rng.choice((EXCLUSIVE, EXCLUSIVE, SHARED, SHARED)) if request.name != "b" else SEMAPHORE
    if rng.random() < 0.05:
        request.mode = rng.choice((EXCLUSIVE, SEMAPHORE))
    if request.mode == SEMAPHORE:
        request.capacity, request.permits = rng.choice((3, 3, 3, 2)), rng.randint(0, 2)
    request.ttl_ms = rng.choice((20, 200, 1000))
    request.wait_ms = rng.choice((0, 50, 500, 5000, 5000))
    request.delay_ms = rng.choice((0, 0, 0, 40, 300))
    request.reentrant, request.new_lease = rng.random() < 0.2, rng.random() < 0.9
    request.metadata = rng.choice((b"", b"\0of x"))
    if rng.random() < 0.2:
        request.owner, request.actor = rng.choice(("x", "y")), f"w{request.lease}"
    return request


def repeated_acquire(rng, claim):
    request = random_acquire(rng)
    request.lease, request.attempt = claim.lease, claim.attempt
    if rng.random() < 0.9:
        request.name = claim.name
    return request


def random_release(rng, model):
    request = LockRelease(name=rng.choice(NAMES), lease=rng.randint(1, 6), attempt=rng.randint(0, 9))
    if model.claims and rng.random() < 0.8:
        claim = rng.choice(model.claims)
        request.name, request.lease, request.attempt = claim.name, claim.lease, claim.attempt
        if rng.random() < 0.1:
            request.attempt += 1
    request.reason, request.end_lease = rng.choice(("", "", "", "a: x -> y")), rng.random() < 0.5
    return request


def random_command(rng, model):
    kind = rng.choices(("acquire", "release", "renew", "end", "force"), (10, 4, 3, 0.5, 0.5))[0]
    if kind == "acquire":
        if model.claims and rng.random() < 0.15:
            return LockCommand(acquire=repeated_acquire(rng, rng.choice(model.claims)))
        return LockCommand(acquire=random_acquire(rng))
    if kind == "release":
        return LockCommand(release=random_release(rng, model))
    if kind == "renew":
        return LockCommand(renew=LockRenew(lease=rng.randint(1, 6), ttl_ms=rng.choice((20, 200, 1000))))
    if kind == "end":
        request = LockEndLease(lease=rng.randint(1, 6))
        request.unclean, request.expired = rng.choice(((False, False), (True, False), (False, True)))
        return LockCommand(end_lease=request)
    name = rng.choice(NAMES)
    tokens = [0, 1, *(claim.token for claim in model.holders(name))]
    return LockCommand(force_release=LockForceRelease(name=name, token=rng.choice(tokens)))


def lock_request(command, session=0, sequence=0, low_water=0):
    body = command.SerializeToString()
    return Request(capability="lock", session=session, sequence=sequence, low_water=low_water, body=body)


def fit_into_one_entry(commands):
    """Return those of the commands that a leader would put into one log entry."""
    selected = []
    names = set()
    for command in commands:
        kind = command.WhichOneof("command")
        if kind == "end_lease":
            return selected or [command]
        name = "" if kind == "renew" else getattr(command, str(kind)).name
        if name not in names:
            names |= {name} - {""}
            selected.append(command)
    return selected


def to_batch(commands):
    """Return the commands as one client batch, or None if one of them cannot be batched."""
    batch = LockCommand(join=LockJoin())
    parts = {"acquire": batch.join.acquires, "release": batch.join.releases, "renew": batch.join.renewals}
    for command in commands:
        kind = str(command.WhichOneof("command"))
        if kind not in parts:
            return None
        parts[kind].append(getattr(command, kind))
    return batch


def split_batch_outcome(commands, index, outcome):
    """Return the outcome of each command of a batch, as if it had been sent by itself."""
    assert outcome.code == Code.OK, outcome
    results = LockResult.FromString(outcome.body).joined
    if not results:
        successes = {
            "acquire": LockResult(granted=True, token=index),
            "release": LockResult(released=True),
            "renew": LockResult(),
        }
        results = [successes[str(command.WhichOneof("command"))] for command in commands]
    assert len(results) == len(commands)
    return [
        Outcome(result.code, result.message, b"" if result.code else result.SerializeToString(), index)
        for result in results
    ]


class ModelComparison:
    """Runs the state machine and the model side by side."""

    def __init__(self, seed, coverage):
        self.rng = Random(seed)
        self.coverage = coverage
        limits = random_limits(self.rng)
        self.world = ShardWorld(limits)
        self.model = LockModel(limits)

    def step(self):
        rng, world = self.rng, self.world
        kind = rng.choices(("entry", "time", "pulse", "restart", "crowd"), (10, 5, 3, 1, 0.5))[0]
        if kind == "entry":
            self.entry(fit_into_one_entry([random_command(rng, self.model) for _ in range(rng.randint(1, 3))]))
        elif kind == "time":
            world.time_ms += rng.choice((1, 9, 50, 100, 400, self.time_to_next_deadline()))
        elif kind == "pulse":
            self.expire()
        elif kind == "restart":
            self.restart()
        else:
            self.grant_to_many_at_once()

    def time_to_next_deadline(self):
        now_ms = self.world.time_ms
        return min((end_ms - now_ms for end_ms in self.model.deadlines() if end_ms > now_ms), default=0)

    def grant_to_many_at_once(self):
        """Grant a lock to several shared waiters in one entry, so that their tokens run ahead of the log."""
        for lease in (1, 2, 3, 4, 5):
            request = LockAcquire(name="a", lease=lease, attempt=20, owner=f"w{lease}", ttl_ms=1000, new_lease=True)
            request.mode, request.wait_ms = (SHARED, 5000) if lease > 1 else (EXCLUSIVE, 0)
            self.entry([LockCommand(acquire=request)])
        force_release = LockCommand(force_release=LockForceRelease(name="a"))
        self.entry([force_release])
        for _ in range(2):
            if self.rng.random() < 0.5:
                self.restart()
            again = LockAcquire(name="a", lease=6, attempt=self.rng.randint(20, 30), owner="w6", ttl_ms=1000)
            again.mode, again.new_lease = SHARED, True
            self.entry([self.rng.choice((force_release, LockCommand(acquire=again)))])

    def restart(self):
        self.world.restart()
        self.compare()

    def entry(self, commands):
        world, model = self.world, self.model
        model.begin_entry()
        batch = to_batch(commands) if self.rng.random() < 0.5 else None
        if batch is None:
            outcomes = world.entry(*(lock_request(command) for command in commands))
        else:
            commands = sorted(commands, key=lambda command: BATCH_ORDER.index(str(command.WhichOneof("command"))))
            outcomes = split_batch_outcome(commands, world.index + 1, world.entry(lock_request(batch))[0])
            self.coverage["joined"] += len(commands) > 1
        for command, outcome in zip(commands, outcomes, strict=True):
            expected = model.apply(command, world.index, world.time_ms)
            if isinstance(expected, Code):
                assert outcome.code == expected, outcome
                if expected == Code.DEADLOCK:
                    check_cycle(outcome.message, command.acquire)
                self.coverage[expected.name] += 1
                continue
            assert outcome.code == Code.OK, outcome
            actual = LockResult.FromString(outcome.body)
            actual.ClearField("holder")
            assert actual == expected, command
            self.coverage.update(name for name in ("granted", "waiting", "released") if getattr(actual, name))
        self.compare()

    def expire(self):
        """Apply pulses as a leader would, until none is due."""
        world, model = self.world, self.model
        pulses = 0
        while world.applier.pulse_due(world.time_ms):
            model.begin_entry()
            world.pulse()
            model.pulse(world.index, world.time_ms)
            self.compare()
            pulses += 1
        self.coverage["several pulses"] += pulses > 1
        assert not model.has_due_deadline(world.time_ms)

    # Comparison

    def compare(self):
        world, model = self.world, self.model
        events = world.lock_events()
        attempt_events = {
            (event.lease, event.attempt): (event.kind, event.token)
            for event in events
            if event.kind != LockEvent.CHANGED
        }
        assert attempt_events == model.events
        states = {event.name: event.holder.owner for event in events if event.kind == LockEvent.CHANGED}
        assert states == {name: held[0].owner if (held := model.holders(name)) else "" for name in model.changed}
        for name in NAMES:
            self.compare_lock(name)
        assert self.list_all_names() == sorted({claim.name for claim in model.claims} | set(model.delays))
        event_kinds = [LockEvent.Kind.Name(kind) for kind, _ in model.events.values()]
        self.coverage.update(f"event {kind}" for kind in event_kinds)
        self.coverage["several granted at once"] += event_kinds.count("GRANTED") > 1
        self.coverage["lingering"] += len(model.lingering)
        self.coverage["delayed"] += len(model.delays)
        self.coverage["ended in part"] += model.ended_in_part

    def compare_lock(self, name):
        model, now_ms = self.model, self.world.applier.time_ms
        held, queue = model.holders(name), model.queue(name)
        actual = self.query(LockQuery(get=name)).locks[0]
        assert (actual.holders_count, actual.waiters_count) == (len(held), len(queue))
        assert actual.delay_remaining_ms == max(0, model.delays.get(name, 0) - now_ms)
        listed = [(entry.owner, entry.token, entry.remaining_ms) for entry in actual.holders]
        expected = [(claim.owner, claim.token, max(0, model.leases[claim.lease] - now_ms)) for claim in held]
        assert not any(entry.lease or entry.attempt for entry in (*actual.holders, *actual.waiters))
        assert listed == expected[: len(listed)] and len(listed) <= self.world.limits.lock_list_max
        waits = [(entry.owner, entry.until_ms) for entry in actual.waiters]
        assert waits == [(claim.owner, claim.until_ms) for claim in queue][: len(waits)]
        for claim in held + queue:
            status = self.query(LockQuery(check=LockCheck(name=name, lease=claim.lease, attempt=claim.attempt))).attempt
            assert (status.granted, status.token, status.waiting) == (claim.token > 0, claim.token, not claim.token)
            assert status.waiters == (0 if claim.token else queue.index(claim))

    def list_all_names(self):
        names = []
        start = ""
        while True:
            page = self.query(LockQuery(list=LockList(start=start)))
            names += [lock.name for lock in page.locks]
            if not page.more:
                return names
            assert page.next > start
            start = page.next

    def query(self, request):
        return self.world.applier.query("lock", request)


def check_cycle(message, request):
    """Assert that the reported cycle is closed and starts with the request that was refused."""
    steps = [CYCLE_STEP.fullmatch(step) for step in message.split(", ")]
    pairs = [step.groups() for step in steps if step is not None]
    assert len(pairs) == len(steps) >= 2, message
    assert pairs[0][:2] == (request.name, request.owner) and pairs[-1][2] == request.owner, message
    assert all(step[2] == following[1] for step, following in pairwise(pairs)), message


def run_seed(seed, coverage):
    comparison = ModelComparison(seed, coverage)
    for number in range(STEPS_PER_SEED):
        try:
            comparison.step()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}, step {number}: {error}") from error


@pytest.mark.parametrize("seed", range(45, 53))
def test_the_state_machine_matches_the_model_on_a_few_seeds(seed):
    run_seed(seed, Counter())


def test_deadlocks_among_the_holders_of_a_semaphore_match_the_model():
    coverage = Counter()
    limits = tiny(lock_leases_max=9, lease_attempts_max=9, lock_waiters_max=9, locks_max=9, lock_list_max=9)
    for seed in range(40):
        rng = Random(seed)
        shard, model = ShardWorld(limits, checked=False), LockModel(limits)
        for attempt in range(10):
            permits, lease = rng.randint(1, 3), rng.randint(1, 3)
            request = acquire_request(lease, attempt=attempt, mode=SEMAPHORE, capacity=6, permits=permits)
            code = shard.lock(acquire=request).code
            expected = model.acquire(request, shard.index, shard.time_ms)
            assert code == (expected if isinstance(expected, Code) else Code.OK), (seed, attempt)
            coverage[code] += 1
    assert coverage[Code.DEADLOCK] > 10


@pytest.mark.long
@pytest.mark.parametrize("first_seed", [*(pytest.param(seed, marks=pytest.mark.extended) for seed in (0, 15)), 30])
def test_the_state_machine_matches_the_model(first_seed):
    coverage = Counter()
    for seed in range(first_seed, first_seed + 15):
        run_seed(seed, coverage)
    assert not [case for case in REQUIRED_COVERAGE if not coverage[case]], coverage
