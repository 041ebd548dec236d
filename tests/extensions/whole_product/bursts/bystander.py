"""Holds twelve leases in a process of its own, which the clients of a burst cannot stall.

Each line of input makes it acquire the locks, or release them and print why any was lost.
"""

import asyncio
import json
import sys

from tenfold import Client

LEASES = 12
TTL_S = 3


async def hold_locks(directory):
    async with Client.from_directory(directory) as client:
        while name := (await asyncio.to_thread(sys.stdin.readline)).strip():
            locks = [await client.lock.acquire(f"bystander/{name}/{number}", ttl=TTL_S) for number in range(LEASES)]
            print("held", flush=True)
            await asyncio.to_thread(sys.stdin.readline)
            # A renewal shows that the shard, too, still knows the lease.
            renewals = await asyncio.gather(*map(client.lock.renew, locks), return_exceptions=True)
            losses = [lock.lost_reason for lock in locks if lock.lost_reason]
            losses += [repr(renewal) for renewal in renewals if isinstance(renewal, Exception)]
            await asyncio.gather(*map(client.lock.release, locks), return_exceptions=True)
            print(json.dumps(losses), flush=True)


if __name__ == "__main__":
    asyncio.run(hold_locks(sys.argv[1]))
