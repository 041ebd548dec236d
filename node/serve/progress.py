"""Report what `tenfold serve` does before its node runs."""

import sys


def report(message: str) -> None:
    print(message, file=sys.stderr, flush=True)
