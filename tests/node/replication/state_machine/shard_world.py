"""One shard's applier on an in-memory state engine, and a model of the key-value machine to compare it with."""

import asyncio
import re
from dataclasses import fields, replace

from hypothesis import strategies as st

from tenfold.cluster.errors import Code
from tenfold.cluster.formats.kv_puts import encode_puts
from tenfold.cluster.limits import DEFAULT, Limits
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import Entry
from tenfold.cluster.types import EntryKind
from tenfold.node.engines.kv.machine import KvMachine
from tenfold.node.engines.lock.events import event_message
from tenfold.node.engines.lock.machine import LockMachine
from tenfold.node.engines.stream.machine import StreamMachine
from tenfold.node.placement.meta_machine import MetaMachine
from tenfold.node.replication.state_machine.applier import Applier, ParsedEntry
from tenfold.node.storage.memory import MemoryState
from tenfold.node.storage.view import NodeState, ShardState, StateBatch
from tenfold.proto.gen.entry_pb2 import EntryPayload, Request
from tenfold.proto.gen.kv_pb2 import KvCommand, KvGet, KvOp, KvOpResult, KvQuery, KvResult, KvScan
from tenfold.proto.gen.lock_pb2 import LockCommand, LockResult
from tenfold.proto.gen.meta_pb2 import MetaCommand

VIEWS = ("kv", "lock", "meta", "stream", "session", "fence", "feed", "reset")


class CountedView:
    """A shard's view, with its reads and writes counted."""

    def __init__(self, view):
        self.view = view
        self.get, self.scan, self.put, self.delete = map(self._counted, ("get", "scan", "put", "delete"))
        self.reset()

    def reset(self):
        self.gets = self.scans = self.puts = self.deletes = 0

    def put_new(self, key, value):
        self.puts += 1
        self.view.put_new(key, value)

    def put_all(self, prefix, keys, values):
        for key, value in zip(keys, values, strict=True):
            self.put(prefix + key, value)

    def _counted(self, name):
        def call(*arguments, **kwargs):
            setattr(self, f"{name}s", getattr(self, f"{name}s") + 1)
            return getattr(self.view, name)(*arguments, **kwargs)

        return call

    @property
    def pairs(self):
        """The view's contents, in key order."""
        return dict(self.view.scan(b"", b""))


class ShardWorld:
    """Applies entries one by one, as a leader does, and checks all invariants after each.

    The overlay is written to the engine after every third entry, so that reads hit both. A follower applies the same
    entries and must have the same bytes. After a restart, that follower starts from a snapshot.
    """

    def __init__(self, limits, *, checked=True):
        self.limits = limits
        self.checked = checked
        self.engine = MemoryState()
        self.index = 0
        self.time_ms = 1000
        self.principal = ""  # The sender of lock commands.
        self._open_state()
        self.follower = ShardWorld(limits, checked=False) if checked else None

    def _open_state(self):
        self.overlay = StateBatch()
        self.state = ShardState(self.engine, 1, self.overlay, 11, self.limits)
        machines = {machine.name: machine(self.limits) for machine in (KvMachine, LockMachine, MetaMachine)}
        machines["stream"] = StreamMachine()
        self.applier = Applier(1, machines, self.limits)
        self.load()

    def load(self):
        self.views = {name: CountedView(self.state.view(name)) for name in VIEWS}
        self.applier.load(self.views.__getitem__, self.state.time_ms)

    def restart(self):
        """Drop everything that is only in memory, and reload."""
        self.write()
        self._open_state()
        if self.follower is not None:
            self.follower.put(b"junk", b"of an older state")
            self.follower.write()
            asyncio.run(self._send_snapshot(self.follower.state))
            self.follower.load()

    async def _send_snapshot(self, other):
        snapshot, sink = self.state.snapshot(), other.begin_install()
        while (chunk := await snapshot.read()) is not None:
            await sink.add(chunk)
        sink.commit(snapshot.applied_index, snapshot.applied_term, snapshot.time_ms, Configuration((11,)))
        sink.finish()

    def write(self):
        assert NodeState(self.engine).write_batch(self.overlay)

    def apply(self, entry, *, want_results=True):
        self.index = entry.index
        outcomes = self.applier.apply(as_on_leader(entry) if self.checked else entry, want_results=want_results)
        assert (outcomes is not None) == want_results
        self.state.set_applied(entry.index, entry.term, self.applier.time_ms)
        if entry.index % 3 == 0:
            self.write()
        if self.checked:
            self.applier.check_invariants()
        if self.follower is not None:
            self.follower.apply(entry, want_results=False)
            assert self.follower.contents() == self.contents(), "replicas agree byte for byte"
            assert self.follower.applier.time_ms == self.applier.time_ms
        return outcomes or []

    def entry(self, *requests, kind=EntryKind.NORMAL, **pulse_fields):
        payload = EntryPayload(time_ms=self.time_ms, wall_ms=7, requests=requests, **pulse_fields)
        return self.apply(Entry(self.index + 1, 1, kind, payload.SerializeToString()))

    def open(self):
        return self.entry(Request(open_session=True), kind=EntryKind.SESSION)[0].session

    def kv(self, command, session=0, sequence=0, low_water=0):
        return self.entry(kv_request(command, session, sequence, low_water))[0]

    def lock(self, session=0, sequence=0, **command):
        """Apply one lock command, such as `acquire=LockAcquire(...)`, and return its outcome."""
        body = LockCommand(**command).SerializeToString()
        request = Request(capability="lock", session=session, sequence=sequence, body=body, principal=self.principal)
        return self.entry(request)[0]

    def locked(self, **command):
        """Apply a lock command that must succeed, and return its result."""
        outcome = self.lock(**command)
        assert outcome.code == Code.OK, outcome
        return LockResult.FromString(outcome.body)

    def lock_events(self, index=0):
        """Return the lock events of the entry at `index`, by default the last one."""
        index = index or self.index
        events, _ = self.applier.feed.read(max(0, index - 1), b"", b"", 10**9, "lock")
        return [event_message(event_index, key, event) for event_index, _, key, event in events if event_index == index]

    def batch(self, *ops):
        """Apply a batch and return one result per operation, including plain puts."""
        outcome = self.kv(KvCommand(ops=ops))
        assert outcome.code == Code.OK, outcome
        return results_of(outcome, ops)

    def put(self, key, value=b""):
        return self.batch(put(key, value))[0].version

    def pulse(self, keys_max=0, *, expires_all=False):
        self.entry(kind=EntryKind.PULSE, pulse_keys_max=keys_max, expires_all=expires_all)

    def get(self, key):
        return self.applier.query("kv", KvQuery(get=KvGet(keys=[key]))).items[0]

    def scan(self, **arguments):
        return self.applier.query("kv", KvQuery(scan=KvScan(**arguments)))

    def contents(self):
        return {name: list(view.pairs.items()) for name, view in self.views.items()}


def kv_request(command, session=0, sequence=0, low_water=0):
    return Request(
        capability="kv",
        session=session,
        sequence=sequence,
        low_water=low_water,
        principal="someone",
        body=command.SerializeToString(),
    )


def as_on_leader(entry):
    """Return the entry with its commands already parsed, as the leader that proposed it holds it."""
    payload = EntryPayload.FromString(entry.payload)
    kinds = {"kv": KvParsed, "lock": LockCommand, "meta": MetaCommand}
    commands = [
        kinds[request.capability].FromString(request.body) if request.capability in kinds else None
        for request in payload.requests
    ]
    return Entry(entry.index, entry.term, entry.kind, entry.payload, ParsedEntry(payload, commands))


class KvParsed:
    @staticmethod
    def FromString(body):
        command = KvCommand.FromString(body)
        puts = {op.key: op.value for op in command.ops}
        return puts if puts and encode_puts(puts) == body else command


def results_of(outcome, ops):
    return list(KvResult.FromString(outcome.body).ops) or [KvOpResult(version=outcome.index)] * len(ops)


def put(key, value=b"", ttl_ms=0):
    return KvOp(kind=KvOp.PUT, key=key, value=value, ttl_ms=ttl_ms)


def increment(key, delta, ttl_ms=0):
    return KvOp(kind=KvOp.INCREMENT, key=key, delta=delta, ttl_ms=ttl_ms)


def tiny(**overrides):
    """Return the lowest limits of the test ranges, with the given overrides."""
    lowest = {limit.name: limit.metadata["test_range"][0] for limit in fields(Limits)}
    return replace(DEFAULT, **{**lowest, **overrides})


# The names of the limits that state machines and services depend on.
BOUNDS = re.compile(
    "(key|value|batch|transaction|scan|ttl|pulse|session|sessions|feed|lock|locks|lease|fence|fences)_.*"
)


def drawn_limits():
    ranges = {limit.name: st.integers(*limit.metadata["test_range"]) for limit in fields(Limits)}
    drawn = {name: numbers for name, numbers in ranges.items() if BOUNDS.fullmatch(name)}
    return st.fixed_dictionaries(drawn).map(lambda bounds: tiny(**bounds))
