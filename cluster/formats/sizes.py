"""Sizes as people write them: `64MB`, `1.5GB`, or a number of bytes. All units are powers of 1024."""

import re

from tenfold.cluster.errors import invalid

BYTES_PER_UNIT = {"T": 2**40, "G": 2**30, "M": 2**20, "k": 2**10, "": 1}
SIZE_PATTERN = re.compile(r"(\d{1,15}(?:\.\d{1,15})?)([kmgt]?)i?b?", re.IGNORECASE)
BITS_PATTERN = re.compile(r"(\d{1,15}(?:\.\d{1,15})?)([kKMG])(?:b|bit|bps)")
NOT_A_SIZE = "is not a size; use bytes, or a number with the unit kB, MB, GB or TB"


def to_bytes(field: str, size: int | str) -> int:
    """Return a size in bytes. Raises InvalidArgument, naming `field`."""
    match = SIZE_PATTERN.fullmatch(str(size).strip())
    if match is None:
        raise invalid(field, f"{size!r} {NOT_A_SIZE}")
    number, unit = match.groups()
    return round(float(number) * BYTES_PER_UNIT[unit.upper().replace("K", "k")])


def to_bytes_per_s(field: str, rate: int | str) -> int:
    """Return a rate such as `1MB` or `1MB/s` in bytes a second. Links are often rated in bits, so `8Mb` is refused."""
    size = str(rate).strip().removesuffix("/s")
    if match := BITS_PATTERN.fullmatch(size):
        number, unit = match.groups()
        readings = f"{number}{unit}B for bytes, or {float(number) / 8:g}{unit}B for as many bits"
        raise invalid(field, f"{rate!r} must be given in bytes a second; write {readings}")
    return to_bytes(field, size)


def format_bytes(size_bytes: int) -> str:
    """Format a size in the largest unit that divides it. `to_bytes` accepts the result."""
    return next(f"{size_bytes // count}{unit}B" for unit, count in BYTES_PER_UNIT.items() if size_bytes % count == 0)
