"""The catalogue of all planted bugs, by name.

A planted bug is a deliberate mistake that is patched into the production code, to check that the simulator detects it.
Each module in this package, and the module `bugs` of each workload that has one, lists its bugs in `BUGS`.
"""

from __future__ import annotations

from types import MappingProxyType

from tenfold.chaos.selftest.sim.bugs import log, members, pages, reads, sessions, storage, time, transactions, votes
from tenfold.chaos.selftest.sim.bugs.patch import Bug
from tenfold.chaos.selftest.workloads.registry import load_modules

MODULES = (log, votes, reads, sessions, storage, time, members, *load_modules("bugs").values(), pages, transactions)
"""The modules that define bugs, in the order in which `tenfold sim bugs` searches for them."""
ALL_BUGS: MappingProxyType[str, Bug] = MappingProxyType({bug.name: bug for module in MODULES for bug in module.BUGS})
"""The bugs that `chaos run --bug` accepts."""
CATALOGUE = MappingProxyType({name: bug for name, bug in ALL_BUGS.items() if bug.simulated})
"""Those that the simulator must find."""
