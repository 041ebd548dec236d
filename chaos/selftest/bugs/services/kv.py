"""Planted bugs of deletes and abandoned writes, which the `kv` workload has on real processes."""

from __future__ import annotations

import asyncio

from tenfold.chaos.selftest.bugs.patch import collect_bugs, plant
from tenfold.client.core.fencing import Fenced
from tenfold.client.kv import Kv
from tenfold.client.kv.results import BatchResult
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import View
from tenfold.node.engines.kv.machine import KvMachine
from tenfold.node.replication.state_machine.interface import Stamp
from tenfold.proto.gen.kv_pb2 import KvOp, KvOpResult

ORIGINAL_APPLY_OP = KvMachine._apply_op
ORIGINAL_WRITE = Kv._write


@plant(KvMachine, "_apply_op", simulated=False)
def deletes_always_find_their_key(machine: KvMachine, op: KvOp, stamp: Stamp, view: View) -> KvOpResult:
    """Each of several clients that delete a key is told that it has removed it."""
    result = ORIGINAL_APPLY_OP(machine, op, stamp, view)
    return KvOpResult(version=stamp.index, found=True) if op.kind == KvOp.DELETE else result


@plant(Kv, "_write", simulated=False)
async def abandoned_writes_count_as_failed(
    kv: Kv, op: KvOp, if_fence: Fenced | None, deadline_s: float | None
) -> BatchResult:
    """A write whose caller stops waiting is reported as having had no effect."""
    try:
        return await ORIGINAL_WRITE(kv, op, if_fence, deadline_s)
    except asyncio.CancelledError:
        raise TenfoldError(Code.DEADLINE_PASSED) from None


BUGS = collect_bugs(vars())
