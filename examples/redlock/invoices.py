"""A batch job and a clerk number invoices under a lock: Redlock with --naive, and otherwise Tenfold's fenced lock.

python invoices.py batch | clerk | wait COUNT | wait-for-conflict | check    [--naive]
"""

import os
import sys
import time
import uuid
from collections import defaultdict
from contextlib import chdir, suppress
from pathlib import Path

from pottery import ExtendUnlockedLock, Redlock, ReleaseUnlockedLock
from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tenfold import LeaseLost, StaleToken, SyncClient

NAIVE = "--naive" in sys.argv
LOCK = "{invoices}"  # The common hash tag puts the lock and the invoices in one shard.
ISSUED = "{invoices}/"
REFUSED = "refused"
TTL_S = float(os.environ["LOCK_TTL_S"])
RENDERING_S = 0.2
CLERK_IDLE_S = 0.5
POLL_S = 0.1
CONFLICT_WAIT_S = 50

client = SyncClient.from_directory(os.environ["TENFOLD_DIR"], deadline_s=60)
servers = tuple(
    Redis(unix_socket_path=f"redis-{number}.sock", socket_timeout=1, retry=Retry(NoBackoff(), 1))
    for number in (1, 2, 3)
)


def read_invoices(fence: tuple[str, int] | None = None) -> dict[int, list[str]]:
    """Return the issuers of each invoice number."""
    issuers = defaultdict(list)
    for entry in client.kv.scan(prefix=ISSUED, if_fence=fence):
        number, issuer = entry.value.decode().split()
        issuers[int(number)].append(issuer)
    return issuers


def issue_invoice(issuer: str, fence: tuple[str, int] | None = None) -> None:
    """Read the last number, and write the next. Only the lock keeps another issuer from doing so in between."""
    number = max(read_invoices(fence), default=0) + 1
    time.sleep(RENDERING_S)
    client.kv.put(f"{ISSUED}{uuid.uuid4()}", f"{number} {issuer}", if_fence=fence)


def issue_under_redlock(issuer: str, count: int) -> None:
    lock = Redlock(key=LOCK, masters=servers, auto_release_time=TTL_S, num_extensions=sys.maxsize)
    with suppress(ExtendUnlockedLock, ReleaseUnlockedLock), lock:
        renewed = time.monotonic()
        for _ in range(count):
            if time.monotonic() - renewed > TTL_S / 3:
                renewed = time.monotonic()
                lock.extend()
            issue_invoice(issuer)


def issue_under_fenced_lock(issuer: str, count: int) -> None:
    try:
        with suppress(LeaseLost), client.lock.hold(LOCK, ttl=TTL_S) as held:
            for _ in range(count):
                issue_invoice(issuer, fence=(LOCK, held.token))
    except StaleToken as error:
        print(f"The store refused an invoice: {error}", flush=True)
        client.kv.put(REFUSED, issuer)


def work(issuer: str, invoices_per_lock: int, idle_s: float) -> None:
    """Issue invoices for ever, and take the lock again after it was released or lost."""
    while True:
        if NAIVE:  # The mistake: the store cannot tell whether the writer still holds the lock.
            issue_under_redlock(issuer, invoices_per_lock)
        else:  # The fix: the lock is on a majority's disks, and the store checks its token with each write.
            issue_under_fenced_lock(issuer, invoices_per_lock)
        time.sleep(idle_s)


def find_duplicates() -> list[str]:
    return [
        f"Invoice {number} was issued by {' and by '.join(sorted(issuers))}: both believed that they held the lock."
        for number, issuers in sorted(read_invoices().items())
        if len(issuers) > 1
    ]


def wait_for_invoices(count: int) -> None:
    """Wait until `count` further numbers have been issued."""
    target = len(read_invoices()) + count
    while len(read_invoices()) < target:
        time.sleep(POLL_S)


def wait_for_conflict() -> None:
    """Wait until a former holder has tried to write, and work has gone on. Without faults, the wait runs out."""
    deadline = time.monotonic() + CONFLICT_WAIT_S
    while not (find_duplicates() or client.kv.get(REFUSED)) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    wait_for_invoices(1)


def check() -> None:
    if duplicates := find_duplicates():
        sys.exit("\n".join(["Invariant broken: no invoice number is issued twice.", *duplicates[:3]]))
    issuers = [issuer for (issuer,) in read_invoices().values()]
    print(f"Invariant holds: {len(issuers)} different numbers, {issuers.count('clerk')} of them from the clerk.")
    if client.kv.get(REFUSED):
        print("The store refused the write of a former holder.")


if __name__ == "__main__":
    # The servers' sockets have relative paths, because a socket's path is limited to 107 bytes.
    with client, chdir(os.environ["TENFOLD_SCRATCH"]):
        match [word for word in sys.argv[1:] if word != "--naive"]:
            case ["batch"]:
                work("batch", invoices_per_lock=sys.maxsize, idle_s=0)
            case ["clerk"]:
                Path("clerk-started").touch()
                work("clerk", invoices_per_lock=1, idle_s=CLERK_IDLE_S)
            case ["wait", count]:
                wait_for_invoices(int(count))
            case ["wait-for-conflict"]:
                wait_for_conflict()
            case ["check"]:
                check()
            case _:
                sys.exit(__doc__)
