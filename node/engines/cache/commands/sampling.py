"""Chooses random members of a hash, set or sorted set, for HRANDFIELD, SRANDMEMBER, SPOP and ZRANDMEMBER."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import islice
from random import Random

from tenfold.node.engines.cache.commands.arguments import integer
from tenfold.node.engines.cache.errors import error, syntax_error
from tenfold.node.engines.cache.set_order import in_order

SAMPLE_MAX = 1_000_000
"""The most members that a sample with repeats may have. The container's size does not limit such a reply."""


def parse_sample(words: Sequence[bytes], flag: bytes | None = None) -> tuple[int, bool]:
    """Parse the arguments `count [flag]`, and return the count and whether the flag was given.

    `words` must not be empty. `flag` is an option in upper case, such as WITHVALUES, or None if the command has none.
    A negative count asks for a sample with repeats. Raises RedisError if it is below `-SAMPLE_MAX`.
    """
    count = integer(words[0])
    has_flag = len(words) == 2
    if len(words) > 2 or (has_flag and words[1].upper() != flag):
        raise syntax_error()
    if count < -SAMPLE_MAX:
        raise error(f"count must be at least {-SAMPLE_MAX}")
    return count, has_flag


def random_member(random: Random, members: Collection[bytes]) -> bytes | None:
    """Return one member at random, or None if there is none."""
    return next(islice(in_order(members), random.randrange(len(members)), None)) if members else None


def sample(random: Random, members: Collection[bytes], count: int) -> list[bytes]:
    """Return up to `count` distinct members, or exactly `-count` with possible repeats if `count` is negative.

    The result is always empty if there are no members.
    """
    if count < 0:
        return random.choices(list(in_order(members)), k=-count) if members else []
    return random.sample(list(in_order(members)), min(count, len(members)))
