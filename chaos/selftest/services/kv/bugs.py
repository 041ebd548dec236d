"""Planted bugs of deletes, expiry, scans and abandoned writes."""

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress

from tenfold.chaos.selftest.bugs.patch import collect_bugs, plant
from tenfold.client.core.fencing import Fenced
from tenfold.client.kv import Kv
from tenfold.client.kv.results import BatchResult, KvItem
from tenfold.client.kv.scan import Scan
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import View
from tenfold.node.engines.kv.machine import _EXPIRY_PREFIX, KvMachine, _expiry_key
from tenfold.node.replication.state_machine.interface import Stamp
from tenfold.node.storage import view as storage_view
from tenfold.proto.gen.kv_pb2 import KvOp, KvOpResult

ORIGINAL_APPLY_OP = KvMachine._apply_op
ORIGINAL_MERGE_OVERLAY = storage_view.merge_overlay
ORIGINAL_PULSE = KvMachine.pulse
ORIGINAL_WRITE = Kv._write


@plant(KvMachine, "_apply_op", found_by="kv-conforms")
def deletes_always_find_their_key(machine: KvMachine, op: KvOp, stamp: Stamp, view: View) -> KvOpResult:
    """Every delete of a key reports that it has removed the key, even if an earlier one did."""
    result = ORIGINAL_APPLY_OP(machine, op, stamp, view)
    return KvOpResult(version=stamp.index, found=True) if op.kind == KvOp.DELETE else result


@plant(Kv, "_write")
async def abandoned_writes_count_as_failed(
    kv: Kv, op: KvOp, if_fence: Fenced | None, deadline_s: float | None
) -> BatchResult:
    """A write whose caller stops waiting is reported as having had no effect."""
    try:
        return await ORIGINAL_WRITE(kv, op, if_fence, deadline_s)
    except asyncio.CancelledError:
        raise TenfoldError(Code.DEADLINE_PASSED) from None


@plant(KvMachine, "pulse", found_by="kv-swept")
def sweeps_stop_after_one_entry(machine: KvMachine, stamp: Stamp, view: View) -> None:
    """The expired keys that do not fit into one log entry are never deleted."""
    ORIGINAL_PULSE(machine, stamp, view)
    for expiry_key, _ in list(view.scan(_EXPIRY_PREFIX, _expiry_key(stamp.time_ms + 1))):
        view.delete(expiry_key)


@plant(Scan, "_items", found_by="kv-long-calls")
async def scans_end_at_errors(scan: Scan) -> AsyncGenerator[KvItem]:
    """A scan takes a page that it cannot fetch for the end of its range."""
    with suppress(TenfoldError):
        while chunk := await scan._take(1):
            yield chunk[0]


@plant(storage_view, "merge_overlay")
def reverse_scans_prefer_disk(
    pairs: Iterator[tuple[bytes, bytes]], overlay: list[tuple[bytes, bytes | None]], reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """A reverse scan returns a key's value on disk, although a newer one is in memory."""
    stored = dict(pairs)
    newer = [(key, value) for key, value in overlay if not (reverse and key in stored)]
    return ORIGINAL_MERGE_OVERLAY(iter(stored.items()), newer, reverse)


BUGS = collect_bugs(vars())
