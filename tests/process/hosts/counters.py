"""A client program that increments counters until its input ends, and fails if an increment fails, is lost or doubles.

After each line of input, it increments every counter once more, and then prints a line.
"""

import asyncio
import os
import sys

from tenfold import Client

COUNTERS = 16
DEADLINE_S = 120


async def main():
    totals = dict.fromkeys((f"counter/{number}" for number in range(COUNTERS)), 0)
    login = {"token": os.environ["TENFOLD_TOKEN"], "deadline_s": DEADLINE_S}
    async with Client(os.environ["TENFOLD_ADDRESS"].split(","), **login) as client:

        async def increment(key):
            await client.kv.increment(key)
            totals[key] += 1

        while True:
            line = asyncio.create_task(asyncio.to_thread(sys.stdin.readline))
            while not line.done():
                await asyncio.gather(*map(increment, totals))
            await asyncio.gather(*map(increment, totals))
            assert {key: int((await client.kv.get(key)).value) for key in totals} == totals
            if not line.result():
                return
            print("ok", flush=True)


if __name__ == "__main__":
    asyncio.run(main())
