"""The `kv` workload: clients put, get and compare-and-set a few keys, and their history must be linearizable.

This is the generic register workload. It needs no adapter, because `client.kv` already has its `Store` interface.
"""

from __future__ import annotations

from tenfold.chaos.selftest.workloads.generic.register import register_spec

WORKLOAD = register_spec(lambda client: client.kv)
