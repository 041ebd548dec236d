"""Shared helpers: a log under a workload, a model of what must survive, and disks that lose power.

Rounds are derived from a seed alone, so a test can recompute what a killed process wrote.
"""

from dataclasses import dataclass, field, replace

from tenfold.cluster.limits import Limits
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import Entry, HardState, SnapshotPoint
from tenfold.node.storage.identity import Identity
from tenfold.node.storage.log import Log, ShardRound
from tenfold.node.storage.memory import CrashableDisk
from tenfold.node.storage.record import FRAME_BYTES, read_frame, read_record
from tenfold.node.storage.segment import HEAD_BYTES, read_head

CLUSTER = bytes(range(16))
VOTERS = Configuration((11, 12, 13), (14,), version=3)
JOINT = Configuration((12, 13, 15), (16,), (11, 12, 13), 9)
SMALL = Limits(segment_bytes=2048)


def drive(work):
    """Run a coroutine that never suspends, as is the case on the in-memory disk."""
    try:
        work.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("the coroutine waited")


def flipped(data, bit):
    """Return the data with one bit flipped."""
    return data[: bit // 8] + bytes([data[bit // 8] ^ 1 << bit % 8]) + data[bit // 8 + 1 :]


async def open_log(disk, boot="boot-1", limits=SMALL, discard=None):
    return await Log.open(disk, cluster_id=CLUSTER, node="n1", boot_id=boot, limits=limits, discard_at_or_below=discard)


def added(first, count=3, *, shard=1, replica=11, size=40, term=1):
    """Return a round with the given number of entries, all committed."""
    entries = [Entry(first + n, term, 0, bytes([replica % 256]) * size) for n in range(count)]
    return ShardRound(shard, replica, entries, HardState(term, 0, first + count - 1), None)


class OneLog:
    """A log on a disk in memory, in which replica 11 of shard 1 has begun."""

    def __init__(self, segment_bytes=SMALL.segment_bytes):
        self.limits = Limits(segment_bytes=segment_bytes)
        self.medium = CrashableDisk()
        self.start()
        assert self.log.begin(1, 11, VOTERS, fresh=True) == ""
        self.append()

    def start(self, boot="boot-1", discard=None):
        """Open the log as a new process would, and return the recovered shards."""
        self.disk = self.medium.attach()
        self.log, recovered = drive(open_log(self.disk, boot, self.limits, discard))
        return recovered

    def append(self, *rounds):
        """Write and sync one round, and return its size."""
        written = self.log.append(rounds)
        drive(self.log.sync())
        return written

    def grow(self, segments, first=1, shard=1, replica=11):
        """Append entries until the log has the given number of segments, and return the last index."""
        while len(self.segments) < segments:
            self.append(added(first, 5, shard=shard, replica=replica))
            first += 5
        return first - 1

    @property
    def segments(self):
        return [f"log/{name}" for name in self.disk.list("log")]

    @property
    def segment_bytes(self):
        return sum(len(self.medium.names[path].data) for path in self.segments)


@dataclass
class ShardModel:
    """The expected log of one shard. `terms` holds the term of every index ever synced, for checking bases."""

    replica: int
    hard: HardState = field(default_factory=HardState)
    base: int = 0
    entries: dict[int, Entry] = field(default_factory=dict)
    terms: dict[int, int] = field(default_factory=lambda: {0: 0})

    @property
    def last(self):
        return max(self.entries, default=self.base)

    def copy(self):
        return ShardModel(self.replica, replace(self.hard), self.base, dict(self.entries), dict(self.terms))

    def take(self, addition):
        if addition.base is not None:
            self.base = addition.base.index
            self.entries.clear()
            self.terms = {self.base: addition.base.term}
            self.hard.commit = max(self.hard.commit, self.base)
        for entry in addition.entries:
            for index in [index for index in self.entries if index >= entry.index]:
                del self.entries[index], self.terms[index]
            self.entries[entry.index] = entry
            self.terms[entry.index] = entry.term
        if addition.hard_state is not None:
            self.hard = replace(addition.hard_state)

    def difference(self, recovered, released=0):
        """Return "" if the recovered shard matches the model, ignoring entries at or below `released`."""
        base = recovered.base_index
        actual_fields = (recovered.quarantine, recovered.hard_state, recovered.base_term, recovered.entries)
        expected_entries = [self.entries[index] for index in sorted(self.entries) if index > base]
        expected = ("", self.hard, self.terms.get(base), expected_entries)
        lawful = self.base <= base <= max(self.base, released)
        return (
            ""
            if lawful and actual_fields == expected
            else f"from {base} on {actual_fields}, expected {expected} from {self.base} on"
        )


def difference(model, recovered, released=None):
    """Return "" if the recovered shards match the model exactly."""
    if set(model) != set(recovered):
        return f"shards {sorted(recovered)}, expected {sorted(model)}"
    for shard, expected in model.items():
        if problem := expected.difference(recovered[shard], (released or {}).get(shard, 0)):
            return f"shard {shard}: {problem}"
    return ""


def next_round(model, choose, shards=3):
    """Return a valid random round after `model`: appends, conflicts, votes, commits and sometimes a base."""
    rounds = []
    for shard in choose.sample(sorted(model), choose.randint(1, min(shards, len(model)))):
        state = model[shard]
        term = state.hard.term
        vote = state.hard.vote
        commit = state.hard.commit
        if choose.random() < 0.2:
            term = term + 1
            vote = choose.choice((0, 11, 12, 13))
        elif vote == 0 and choose.random() < 0.3:
            vote = choose.choice((11, 12, 13))
        base = None
        if choose.random() < 0.05:
            base = SnapshotPoint(max(state.last, commit) + choose.randint(1, 5), max(term, 1), VOTERS)
        last = base.index if base else state.last
        first = last + 1
        if base is None and last > commit and term > state.terms.get(last, 0) and choose.random() < 0.5:
            first = choose.randint(commit + 1, last)
        entries = [
            Entry(first + n, max(term, 1), 0, choose.randbytes(choose.randint(0, 90)))
            for n in range(choose.randint(0, 4))
        ]
        last = entries[-1].index if entries else last
        commit = max(commit, base.index if base else 0)
        if choose.random() < 0.5:
            commit = choose.randint(commit, last)
        rounds.append(ShardRound(shard, state.replica, entries, HardState(max(term, 1), vote, commit), base))
    return rounds


def begun(log, shards=3):
    """Begin shards 1..n in a new log and return their model."""
    model = {}
    for shard in range(1, shards + 1):
        assert log.begin(shard, 11, VOTERS, fresh=False) == ""
        model[shard] = ShardModel(11)
    return model


def after_round(model, rounds):
    changed = dict(model)
    for addition in rounds:
        changed[addition.shard] = changed[addition.shard].copy()
        changed[addition.shard].take(addition)
    return changed


@dataclass(frozen=True)
class Position:
    """A record of the log, or with `shard` 0 the header of a frame. `kind` is the frame's, `record` the record's."""

    path: str
    kind: int
    number: int
    shard: int
    offset: int
    length: int
    record: int = -1


def places_of(disk, path):
    """Return the position of every frame and record in an intact segment."""
    file = disk.open(path)
    salt = read_head(file, int(path[4:20], 16), Identity(CLUSTER, "n1")).salt
    offset = HEAD_BYTES
    places = []
    while (frame := read_frame(file.read(offset, FRAME_BYTES), salt, offset)) is not None:
        places.append(Position(path, frame.kind, frame.number, 0, offset, FRAME_BYTES))
        body = file.read(offset + FRAME_BYTES, frame.length)
        at = offset + FRAME_BYTES
        for sequence in range(frame.sequence, frame.sequence + frame.records):
            record = read_record(body, at - offset - FRAME_BYTES, sequence)
            assert record is not None and record.intact
            places.append(Position(path, frame.kind, frame.number, record.shard, at, record.bytes, record.kind))
            at += record.bytes
        offset = frame.end
    assert offset == file.size()
    file.close()
    return places


class PowerCut(BaseException):
    """Simulated power loss. It is not an Exception, so that no product code catches it."""


class DyingDisk:
    """A disk that loses power just before or just after its n-th durable step, counting those of its files."""

    STEPS = ("create", "rename", "remove", "sync_directory", "append", "overwrite", "sync", "truncate")

    def __init__(self, disk, steps, *, after):
        self.left = steps
        self._disk = disk
        self._after = after

    def __getattr__(self, name):
        return self._watched(self._disk, name)

    def _watched(self, target, name):
        call = getattr(target, name)

        def step(*arguments, **named):
            self.left -= 1
            if self.left == 0 and not self._after:
                raise PowerCut(name)
            result = call(*arguments, **named)
            if name == "sync":
                drive(result)
            if self.left == 0:
                raise PowerCut(name)
            return DyingFile(self, result) if name == "create" else result

        async def sync():
            step()

        if name == "open":
            return lambda *arguments, **named: DyingFile(self, call(*arguments, **named))
        return sync if name == "sync" else step if name in self.STEPS else call


class DyingFile:
    def __init__(self, disk, file):
        self._disk = disk
        self._file = file

    def __getattr__(self, name):
        return self._disk._watched(self._file, name)
