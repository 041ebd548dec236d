"""The `zookeeper` workload: kazoo's lock recipe, judged by the checker of Tenfold's own locks."""

from __future__ import annotations

from functools import partial

from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec
from tenfold.chaos.selftest.workloads.lock.checker import check_history
from tenfold.cluster.errors import invalid


def create_clients(context: WorkloadContext) -> BaseWorkload:
    try:
        from tenfold.chaos.selftest.workloads.zookeeper.clients import LockWorkload  # kazoo is an optional dependency
    except ModuleNotFoundError:
        raise invalid("load", "zookeeper needs kazoo: pip install kazoo") from None
    return LockWorkload(context)


WORKLOAD = WorkloadSpec(create_clients, partial(check_history, has_feed=False), simulated=False)
