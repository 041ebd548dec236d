"""The base of the tables whose calls take fencing tokens. Their specifications define `acquire` and `release`."""

from contextlib import suppress
from typing import Any

from tenfold.chaos.selftest.sequences.dice import Maybe
from tenfold.chaos.selftest.sequences.specified_table import SpecifiedTable
from tenfold.chaos.selftest.sequences.table import LONG_S, Role, operation
from tenfold.client.lock.held import Held
from tenfold.cluster.errors import TenfoldError

FENCE = Maybe(["current", "outdated"])


class FencedTable(SpecifiedTable):
    """A table with one lock, which passes from holder to holder."""

    _lock: str

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._held: Held | None = None
        self._holders: list[Held] = []

    async def _fence(self, which: str) -> dict[str, Any]:
        """Return the argument `if_fence`, or none for "". An outdated token is that of the lock's previous holder."""
        while which and (self._held is None or (which == "outdated" and len(self._holders) < 2)):
            await self.pass_lock_on()
        if not which:
            return {}
        held = self._holders[-1 if which == "current" else -2]
        return {"if_fence": held if len(self._holders) % 2 else (self._lock, held.token)}

    async def _release(self) -> None:
        held, self._held = self._held, None
        if held is not None:
            await self.check("release", self.calls.follow(held).release(), self._lock)

    async def close(self) -> None:
        if self._held is not None:
            with suppress(TenfoldError):
                await self._held.release(deadline_s=1)

    @operation(Role.CHANGES)
    async def pass_lock_on(self) -> None:
        await self._release()

        async def acquire() -> int:
            self._held = await self.client.lock.acquire(self._lock, ttl=LONG_S)
            self._holders.append(self._held)
            return self._held.token

        await self.check("acquire", acquire(), self._lock)
