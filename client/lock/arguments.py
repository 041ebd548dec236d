"""The options of lock calls, and their validation before anything is sent.

The nodes check the same limits, with the same messages. Every function here raises InvalidArgument for a bad value.
"""

import math
from collections.abc import Iterable, Sequence
from typing import Literal, NamedTuple

from tenfold.client.core.arguments import as_bytes, as_int, as_sequence, as_text, resolve_ttl_ms, to_milliseconds
from tenfold.client.core.fencing import check_lock_name
from tenfold.client.lock.calls import Fields
from tenfold.cluster.errors import invalid
from tenfold.cluster.limits import Limits
from tenfold.cluster.validation import require_in_range, require_visible
from tenfold.proto.gen.lock_pb2 import LockMode

Mode = Literal["exclusive", "shared", "semaphore"]
"""How a lock is shared. See `LockOptions`."""

MODES = {"exclusive": LockMode.EXCLUSIVE, "shared": LockMode.SHARED, "semaphore": LockMode.SEMAPHORE}

DEFAULT_TTL_MS = 10_000
SHOWN_VALUE_CHARS_MAX = 20
"""How much of an invalid argument an error message quotes."""

Wait = float | Literal["never", "forever"] | None
"""How long to wait for a lock: a number of seconds, "never", or "forever" (also None)."""


class LockOptions(NamedTuple):
    """Options for acquiring a lock.

    - `mode` is "exclusive" (one holder), "shared" (many holders, but no exclusive one) or "semaphore".
    - `capacity` is a semaphore's total number of permits, on which all callers must agree. `permits` is the number to
      take.
    - `owner` is the holder's name as others see it. `metadata` is shown with it.
    - `reentrant` lets the same owner, in any process, acquire the lock again with the same token. Without `owner`, this
      applies to the calling task. It has an effect only while that owner holds the lock exclusively.
    - `delay_ms` keeps the lock unavailable for that many milliseconds after its lease is lost.
    - `actor` identifies the caller for deadlock detection, and defaults to the calling task. Set it if one task
      releases a lock that another task acquired.
    """

    mode: Mode = "exclusive"
    capacity: int = 0
    permits: int = 0
    owner: str | None = None
    metadata: str | bytes = b""
    reentrant: bool = False
    delay_ms: int = 0
    actor: str | None = None


DEFAULT_LOCK_OPTIONS = LockOptions()
"""The default options: an exclusive lock, owned by the calling task."""


def with_owner_name(how: LockOptions, owner: str | None) -> LockOptions:
    """Return the options with the `owner` that a caller has passed separately, if any."""
    if owner is None:
        return how
    if how.owner is not None:
        raise invalid("owner", "pass it either in `how` or as a separate argument, not both")
    return how._replace(owner=owner)


def check_names(names: str | Iterable[str], limits: Limits) -> Sequence[str]:
    """Validate one lock name or a group of distinct names, and return them as a list."""
    if isinstance(names, str):
        return [check_lock_name(names, limits)]
    group = [
        check_lock_name(name, limits, f"names[{position}]") for position, name in enumerate(as_sequence(names, "names"))
    ]
    require_in_range("names", len(group), 1, limits.lock_group_max)
    if len(set(group)) < len(group):
        raise invalid("names", "a lock name appears twice; list each name once")
    return group


def to_request_fields(how: LockOptions, limits: Limits) -> Fields:
    """Validate `how` and return the LockAcquire fields that differ from their defaults.

    `how.actor` is neither validated nor included, because the caller resolves the actor separately.
    """
    if how is DEFAULT_LOCK_OPTIONS:  # A shortcut for the common case.
        return {}
    if as_text(how.mode, "mode") not in MODES:
        raise invalid("mode", f"{how.mode!r}, must be one of {', '.join(MODES)}")
    owner = "" if how.owner is None else check_identity(how.owner, "owner", limits)
    metadata = as_bytes(how.metadata, "metadata")
    require_in_range("metadata", len(metadata), 0, limits.lock_metadata_bytes_max, " bytes")
    permits = _check_permits(how, limits)
    delay_ms = require_in_range("delay_ms", as_int(how.delay_ms, "delay_ms"), 0, limits.lock_delay_ms_max)
    if not isinstance(how.reentrant, bool):
        raise invalid("reentrant", f"{str(how.reentrant)[:SHOWN_VALUE_CHARS_MAX]!r}, must be True or False")
    fields = {
        "mode": MODES[how.mode],
        "capacity": how.capacity,
        "permits": permits,
        "owner": owner,
        "metadata": metadata,
        "reentrant": how.reentrant,
        "delay_ms": delay_ms,
    }
    return {field: value for field, value in fields.items() if value}


def _check_permits(how: LockOptions, limits: Limits) -> int:
    """Check that the capacity and the permits are valid for the mode, and return the permits.

    A shard counts 0 permits as 1, so both values are valid for a lock that is not a semaphore.
    """
    capacity = as_int(how.capacity, "capacity")
    capacity_max = limits.lock_permits_max
    is_semaphore = how.mode == "semaphore"
    is_valid = (1 <= capacity <= capacity_max) if is_semaphore else (capacity == 0)
    if not is_valid:
        raise invalid("capacity", f"{capacity}, must be 1 to {capacity_max} for a semaphore and 0 for other modes")
    return require_in_range("permits", as_int(how.permits, "permits"), 0, capacity if is_semaphore else 1)


def check_identity(name: str, field: str, limits: Limits) -> str:
    """Validate the name of an owner or an actor, and return it. `field` is the argument's name in error messages."""
    name = require_visible(field, as_text(name, field))
    require_in_range(field, len(as_bytes(name, field)), 1, limits.lock_owner_bytes_max, " bytes")
    return name


def to_lease_ttl_ms(ttl: float | None, ttl_ms: int | None, limits: Limits) -> int:
    """Return a lease's TTL in milliseconds, from `ttl` in seconds, from `ttl_ms`, or the default."""
    resolved_ms = resolve_ttl_ms(ttl, ttl_ms, limits.lock_ttl_ms_min, limits.lock_ttl_ms_max)
    if resolved_ms is None:
        return DEFAULT_TTL_MS
    return require_in_range("ttl_ms", as_int(resolved_ms, "ttl_ms"), limits.lock_ttl_ms_min, limits.lock_ttl_ms_max)


def to_wait_ms(wait: Wait, wait_ms: int | None, limits: Limits) -> int | None:
    """Return the longest wait in milliseconds, or None for no limit.

    The public methods default to `wait="never"` and `wait_ms=0`, and a parameter with its default counts as not passed.
    So `wait_ms=None` waits forever although `wait` is "never". Raises InvalidArgument if both were passed.
    """
    if wait == "never":
        if wait_ms is None:
            return None
        return require_in_range("wait_ms", as_int(wait_ms, "wait_ms"), 0, limits.lock_wait_ms_max)
    if wait_ms != 0:
        raise invalid("wait", "pass either `wait` or `wait_ms`, not both")
    if wait in (None, "forever", math.inf):
        return None
    if isinstance(wait, str):
        raise invalid("wait", f"{wait[:SHOWN_VALUE_CHARS_MAX]!r}, must be a number of seconds, never or forever")
    return to_milliseconds(wait, "wait", 0, limits.lock_wait_ms_max)


def to_period_ms(every: float, limits: Limits) -> int:
    """Convert the period of `run_once_every` to milliseconds. It is used as a TTL, so it has the same limits."""
    return to_milliseconds(every, "every", limits.lock_ttl_ms_min, limits.lock_ttl_ms_max)
