"""Import rows, with a checkpoint in a file. The naive version advances the checkpoint before it has stored the row."""

import os
import sys
from pathlib import Path

import redis

ROWS = 4
store = redis.Redis.from_url(os.environ["REDIS_URL"])
checkpoint = Path(os.environ["TENFOLD_SCRATCH"], "checkpoint")


def run() -> None:
    for row in range(int(checkpoint.read_text()) if checkpoint.exists() else 0, ROWS):
        if "--naive" in sys.argv:
            checkpoint.write_text(str(row + 1))
        store.sadd("imported", row)
        checkpoint.write_text(str(row + 1))


def check() -> None:
    count = store.scard("imported")
    assert count == ROWS, f"{count} of {ROWS} rows were imported"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
