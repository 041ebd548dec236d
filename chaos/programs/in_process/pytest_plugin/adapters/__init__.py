"""Lead suites that were written for other servers or for mocks to the cluster. Each library has a module here."""

from __future__ import annotations

import sys
from functools import partial

from ...import_hook import ImportHook
from ..messages import Cluster
from . import advice, botocore, fixed_addresses, libpq, moto, testcontainers
from .context import Context, Patches

ADAPTERS = (botocore, fixed_addresses, libpq, moto, testcontainers)


class Adapters:
    """Patches each library as soon as it has been imported, for the rest of the process's life."""

    def __init__(self, cluster: Cluster) -> None:
        self._context = Context(cluster)
        self._fixed_advice = list(cluster.notes)
        for adapter in ADAPTERS:
            ImportHook(adapter.PATCHES, partial(self._patch, adapter.PATCHES)).install()

    def _patch(self, patches: Patches, module: str) -> None:
        try:
            patches[module](sys.modules[module], self._context)
        except AttributeError as error:
            self._fixed_advice.append(f"this version of {module} is not supported, so it is left as it is: {error}")

    @property
    def in_use(self) -> list[str]:
        """The adapters that have changed something so far."""
        return sorted(self._context.in_use)

    def advice(self) -> list[str]:
        """Say which parts of the imported suite cannot reach the cluster, and what to change."""
        return [*self._fixed_advice, *advice.about_imports(self._context.cluster)]
