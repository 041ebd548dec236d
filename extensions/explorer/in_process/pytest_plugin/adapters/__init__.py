"""Lead suites that were written for other servers or for mocks to the cluster. Each library has a module here.

An *adapter* is a module with `PATCHES`, which maps the name of a library's module to a function that changes it. That
function runs right after the suite has imported the module, so a library that the suite does not use is never loaded.
For example, `libpq.PATCHES["psycopg"]` wraps `connect`, so that `host=localhost port=5432` means the cluster.

Adapters are a convenience, and see only Python code in pytest's own process. What keeps a suite away from the host's
own servers is the package `isolation`.
"""

from __future__ import annotations

import sys
from functools import partial

from ...import_hook import ImportHook
from ...refused_ports import RefusedPorts
from ..messages import Cluster
from . import advice, botocore, fixed_addresses, libpq, moto, psycopg2_calls, testcontainers
from .context import Context, Patches

ADAPTERS = (botocore, fixed_addresses, libpq, moto, psycopg2_calls, testcontainers)


class Adapters:
    """Patches each library as soon as it has been imported, for the rest of the process's life.

    `refused_ports` exists only if the suite is isolated.
    """

    def __init__(self, cluster: Cluster, refused_ports: RefusedPorts | None = None) -> None:
        self._refused_ports = refused_ports
        if refused_ports is not None:
            refused_ports.take()  # Those so far come from the cluster's own start.
        self._context = Context(cluster)
        self._fixed_advice: list[str] = []
        for adapter in ADAPTERS:
            ImportHook(adapter.PATCHES, partial(self._patch, adapter.PATCHES)).install()

    def _patch(self, patches: Patches, module: str) -> None:
        try:
            patches[module](sys.modules[module], self._context)
        except AttributeError as error:
            self._fixed_advice.append(f"this version of {module} is not supported, so it is left as it is: {error}")

    def observations(self) -> dict[str, object]:
        """Return what the summary needs: the adapters that have changed something, the advice, and the tried ports."""
        return {"adapters": sorted(self._context.in_use), "advice": self.advice(), "tried_ports": self.tried_ports()}

    def tried_ports(self) -> list[int]:
        """Return the loopback ports, other than the cluster's, to which the suite has tried to connect so far."""
        if self._refused_ports is not None:
            self._context.tried_ports |= self._refused_ports.take()
        return sorted(self._context.tried_ports.difference(self._context.cluster.own_ports))

    def advice(self) -> list[str]:
        """Return sentences that say which parts of the imported suite cannot reach the cluster, and what to change."""
        return [*self._context.cluster.notes, *self._fixed_advice, *advice.about_imports(self._context.cluster)]
