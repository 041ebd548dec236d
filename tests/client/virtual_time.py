"""The simulator's event loop, for single-process tests. Timeouts take no real time, and runs are deterministic."""

import asyncio

from tenfold.chaos.selftest.sim.runtime.loop import SimLoop


class VirtualLoop(SimLoop):
    def __init__(self):
        super().__init__(1, permute=False)

    def close(self):
        """Close the loop, and fail if any callback or task raised an exception."""
        super().close()
        assert not self.problems, self.problems


async def advance_time(seconds):
    """Sleep in virtual time. This takes no real time, so it cannot be used to wait for another process."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    elapsed = asyncio.Event()  # Unlike a future, it may be set after its waiter was cancelled.
    loop.call_later(seconds, elapsed.set)
    await elapsed.wait()


def block_loop(seconds):
    """Advance virtual time without running the loop, as if the program were busy."""
    asyncio.get_running_loop().spend(seconds)


def run(work):
    """Run a coroutine in a new virtual-time loop."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(work)
