"""The interface of a service's replicated state machine.

A "service" is one kind of replicated data, such as keys or locks. Its "view" is its own part of a shard's stored keys.

A state machine is deterministic. Given the same view, commands and stamps, it writes the same bytes and returns the
same results, on every replica and after every restart. It therefore uses no clock, randomness or I/O, and it keeps in
memory only what `load` can rebuild from the view.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol, runtime_checkable

from google.protobuf.message import Message

from tenfold.cluster.pieces import Pieces
from tenfold.cluster.ports import ReadView, View
from tenfold.proto.gen.entry_pb2 import Ran
from tenfold.proto.gen.reset_pb2 import RestoredRows, ShardWipe

# Each service has its own types for these, and the replication layer passes them through without looking inside.
type Command = Any
type Query = Any
type Answer = Any

PULSE_BYTES_PER_KEY = 4096
"""A state machine that limits its pulses in bytes counts this many as one key."""


class EffectMismatch(Exception):
    """The changes that a leader has logged do not fit this replica's state, which has diverged or is damaged."""


@dataclass(slots=True, eq=False)
class Stamp:
    """The context in which a command is applied."""

    index: int
    term: int
    time_ms: int
    """Shard time. It never goes back, and it is the only time that may influence a decision."""
    wall_ms: int
    """The leader's wall-clock time, only for dates that users see."""
    principal: str = ""
    """The identity of the client that sent the command."""
    changes: list[tuple[bytes, bytes]] = field(default_factory=list)
    """The state machine appends a (key, encoded event) pair per change, for the feed that watches read."""
    pulse_keys_max: int = 0
    """The size that the leader has given this pulse (see expiry_budget.py), or 0."""
    expires_all: bool = False
    """This pulse also expires what it has no room to delete (see horizon.py)."""
    ignores_locks: bool = False
    """The command precedes the prepared transactions that have locked its keys."""

    def limit_pulse(self, keys_max: int) -> int:
        """Return how many keys this pulse may expire in a state machine whose own limit is `keys_max`."""
        return min(keys_max, self.pulse_keys_max or keys_max)


class StateMachine(Protocol):
    """The state of one service in one shard. `view` is the part of the shard's key space that belongs to it."""

    name: str

    def load(self, view: View) -> None:
        """Rebuild the in-memory state from the view."""

    def parse(self, body: bytes) -> Command:
        """Decode a command. It needs no validation, because the leader's service validated it before proposing."""

    def apply(self, command: Command, stamp: Stamp, view: View) -> Message | None:
        """Apply a command and return its result, or None for success with an empty body.

        TenfoldError rejects the command, and must be raised before anything is written. Any other exception is a bug.
        The error's detail `body` becomes the body of the reply, but the session table does not keep it.
        """

    def query(self, request: Query, view: ReadView, now_ms: int) -> Answer:
        """Answer a query with a message or a future of one, or raise TenfoldError.

        `now_ms` is the shard time of the last applied entry. Use it to report remaining time, never to hide data.
        """

    def due_ms(self) -> int | None:
        """Return the earliest shard time at which a pulse would expire something, or None if nothing expires."""

    def pulse(self, stamp: Stamp, view: View) -> None:
        """Expire what is due at `stamp`, and delete a limited part of it. The rest stays due (see horizon.py)."""

    def wipe(self, command: ShardWipe, stamp: Stamp, view: View) -> bool:
        """Delete a batch of the users' data for a reset of the cluster, and return whether none is left.

        Counters from which versions, tokens or IDs are drawn must stay. `wipe.WipeBatch` limits the batch.
        """

    def check_invariants(self, view: ReadView) -> None:
        """Raise AssertionError if an invariant is broken. This reads everything and is meant for tests."""


@runtime_checkable
class PreloadingMachine(Protocol):
    """A state machine whose `load` can take too long for a node that is serving other shards."""

    def preload(self, view: ReadView) -> Pieces[Callable[[], None]]:
        """Read a received snapshot, and change nothing. After a call of the result, the next `load` uses that work."""


@runtime_checkable
class ReadAheadMachine(Protocol):
    """A state machine for which one small entry can mean reading much stored data."""

    def read_ahead(self, commands: Sequence[Command], pulse: Stamp | None, view: ReadView) -> Pieces[None]:
        """Cache what the next entry will read. It has `commands`, or is a pulse with the stamp `pulse`.

        The entry's results must be the same if this is left out or abandoned.
        """


class RestorableMachine(StateMachine, Protocol):
    """A state machine whose rows a snapshot of the cluster's data holds (see docs/internals/backup.md)."""

    def restore(self, rows: RestoredRows, stamp: Stamp, view: View) -> None:
        """Write a batch of the snapshot's rows, after a wipe."""


@runtime_checkable
class TimedMachine(Protocol):
    """A state machine with *timers*: stored shard times that it compares with the present whenever it is used.

    A pulse has nothing to do for them. The leader commits the time all the same, or a failover would restart them.
    """

    def next_timer_ms(self, view: ReadView, after_ms: int) -> int | None:
        """Return the first end of a timer after `after_ms`, or None. An earlier time only costs further pulses."""


class LeaderExecutedMachine(StateMachine, Protocol):
    """A state machine whose commands run on the leader only.

    The log carries the resulting "delta", the encoded changes, to all replicas. Only applying it must be deterministic.
    """

    puts: Sequence[tuple[str, bytes, bytes]]
    """What the last `run` wants written to other services, as (service, key, command body). A key may be empty."""
    view_of: Callable[[str], ReadView]
    """Returns the applied state of another service of the shard. It is set before `run`."""

    @property
    def pending_bytes(self) -> int:
        """The size of the changes that were run but are not applied yet."""

    def run(
        self, commands: Sequence[Command], view: View, now_ms: int, until: float, bytes_max: float
    ) -> tuple[list[Ran], bytes | None]:
        """Run `commands` in order on the leader, without writing to `view`.

        Stop at the monotonic time `until`, or before the results and the delta together would exceed `bytes_max` bytes.
        Returns one `Ran`, a result or an error, for each of the first commands that ran, and their delta, which is None
        if they changed nothing. `now_ms` is the shard time.
        """

    def take(self, delta: bytes, view: View) -> None:
        """Write a committed delta to `view`. Every replica calls this, including the leader.

        Raises EffectMismatch, before anything is written, if the delta was built on another state.
        """
