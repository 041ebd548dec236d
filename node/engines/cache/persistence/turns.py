"""Keeps the commands of a bound keyspace and its external writes (see ordering.py) from starving each other.

A refused external write waits in its client, so its keys are *reserved* until it returns. A command waits in the node,
and *claims* its keys, after which only a few more external writes may overtake it. Both end by themselves, because the
waiter may have gone.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable

from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.persistence.write_buffer import WriteBuffer

RESERVATION_S = 2 * DEFAULT.client_backoff_ms_max / 1000
OVERTAKES_MAX = 8
"""Refusing an external write makes its client back off, so a short burst is let through."""
CLAIM_CHECK_S = 0.05
"""How often claims are ended that no command has renewed. One that is refusing writes outlasts those in flight."""


class Turns:
    """The reservations and the claims of one keyspace."""

    def __init__(self, space: Keyspace, writes: WriteBuffer) -> None:
        self.reserved: dict[bytes, asyncio.TimerHandle] = {}
        """Each counts once in the keyspace's `busy_keys`, which holds up all writers but the holder of its lock."""
        self._space = space
        self._writes = writes
        self._overtakes: Counter[bytes] = Counter()  # for each claimed key
        self._renewed: set[bytes] = set()
        self._call_later = asyncio.get_running_loop().call_later

    def reserve(self, keys: Iterable[bytes]) -> None:
        """Keep further commands from taking the keys for which an external write was refused."""
        for key in keys:
            if key in self.reserved:
                self.reserved[key].cancel()
            else:
                self._space.busy_keys[key] += 1
            self.reserved[key] = self._call_later(RESERVATION_S, self._end_reservation, key)

    def _end_reservation(self, key: bytes) -> None:
        self.reserved.pop(key).cancel()
        self._writes.release_busy_keys([key])

    def claim(self, key: bytes) -> None:
        """Note that a command that writes this key is waiting for an external write."""
        self._renewed.add(key)
        if key not in self._overtakes:
            self._overtakes[key] = 0
            self._call_later(CLAIM_CHECK_S, self._check_claim, key)

    def _check_claim(self, key: bytes) -> None:
        if key in self._renewed or (key in self._writes.external_writes and self.is_owed_to_command([key])):
            self._renewed.discard(key)
            self._call_later(CLAIM_CHECK_S, self._check_claim, key)
        else:
            del self._overtakes[key]

    def is_owed_to_command(self, keys: Iterable[bytes]) -> bool:
        """Return whether an external write of these keys must let a waiting command go first."""
        return bool(self._overtakes) and any(self._overtakes[key] >= OVERTAKES_MAX for key in keys)

    def on_external_write(self, keys: Iterable[bytes]) -> None:
        """Note that an external write has been admitted."""
        for key in keys:
            if key in self.reserved:
                self._end_reservation(key)
            if key in self._overtakes:
                self._overtakes[key] += 1
