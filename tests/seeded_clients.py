"""Makes the clients of a test in virtual time repeatable.

A client draws its ids, its first node and the jitter of its retries from the system's randomness. On the simulator's
event loop, they follow the test's name and the variable TEST_SEED instead. Set that variable to try other schedules.
"""

import asyncio
import os
import random

from tenfold.chaos.selftest.sim.runtime.loop import SimLoop


class SeededRandomModule:
    """Stands in for the module `random` in the client, during one test."""

    def __init__(self, test_name):
        self._seed = f"{test_name} {os.environ.get('TEST_SEED', '')}"
        self._created = 0

    def Random(self):
        return self._create(random.Random)

    def SystemRandom(self):
        return self._create(random.SystemRandom)

    def _create(self, original):
        if not isinstance(asyncio._get_running_loop(), SimLoop):
            return original()
        self._created += 1
        return random.Random(f"{self._seed} {self._created}")
