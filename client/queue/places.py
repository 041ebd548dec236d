"""Where the messages of a queue lie: in the shard of its name, or, if it has partitions, in the next ones as well. Each has a queue of that name.

Law: what has a name in common, a group or `once`, lies in one partition. So who sends by a name knows how many there are; all others learn it
from the answers. Who chose a partition says among how many, and is refused where that is true no more: the queue may have been made anew.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import TYPE_CHECKING

from tenfold.client.queue.sends import Place
from tenfold.cluster.ring.ring import shard_of

if TYPE_CHECKING:
    from tenfold.client.txn import Transactions

KNOWN_MAX = 10_000


class Places:
    def __init__(self, transactions: Transactions) -> None:
        self._transactions = transactions
        self._known: dict[str, tuple[bytes, ...]] = {}  # keys that are routed to each partition
        self._next = 0
        self._turns: dict[tuple[str, str], int] = {}

    def __contains__(self, queue: str) -> bool:
        return queue in self._known

    def learn(self, queue: str, partitions: int) -> None:
        if partitions < 2 and queue not in self._known:
            return
        keys = self._known.get(queue, ())
        if len(keys) != max(1, partitions):
            if len(self._known) >= KNOWN_MAX:
                self._known.clear()
                self._turns.clear()
            self._known[queue] = self.keys(queue, partitions)

    def know(self, queue: str, partitions: int) -> None:
        """Also that it has but one."""
        self._known.setdefault(queue, self.keys(queue, 1))
        self.learn(queue, partitions)

    def keys(self, queue: str, partitions: int) -> tuple[bytes, ...]:
        own = queue.encode()
        return own, *(b"{%d}%s" % (tag, own) for tag in self.tags(queue, partitions))

    def tags(self, queue: str, partitions: int) -> Sequence[int]:
        """Of the partitions after the first, always the same: who waits in a shard does so by its key."""
        shards = self._transactions.shards
        first = self._transactions.shard_of(queue.encode())
        wanted = (1 + (first - 1 + number) % shards for number in range(1, partitions))
        return [self.tag(shard) for shard in wanted]

    def tag(self, shard: int) -> int:
        """What has it in {braces} lies there."""
        return next(tag for tag in count() if shard_of(b"%d" % tag, self._transactions.shards) == shard)

    def all(self, queue: str) -> tuple[bytes, ...]:
        """Beginning with another one each time."""
        keys = self._known.get(queue)
        if keys is None or len(keys) == 1:
            return keys or (queue.encode(),)
        self._next += 1
        turn = self._next % len(keys)
        return keys[turn:] + keys[:turn]

    def turn(self, queue: str, to: str) -> bytes:
        """One after the other. Each queue counts for itself, and for what is done `to` it: two that took turns would each skip every second."""
        keys = self._known.get(queue)
        if keys is None or len(keys) == 1:
            return queue.encode()
        turn = self._turns[queue, to] = self._turns.get((queue, to), 0) + 1
        return keys[turn % len(keys)]

    def of(self, queue: str, name: str = "") -> Place:
        """Of what has this name; without one they take turns. Of 0 partitions: nobody has told, so it is the first."""
        keys = self._known.get(queue)
        if keys is None or len(keys) == 1:
            return queue, queue.encode(), 0 if keys is None else 1
        return queue, keys[shard_of(name.encode(), len(keys)) - 1] if name else self.turn(queue, "send"), len(keys)
