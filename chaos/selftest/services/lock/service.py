"""How the harness checks locks."""

from tenfold.chaos.selftest.sequences.guarantee import conformance, transparency
from tenfold.chaos.selftest.service import Service
from tenfold.chaos.selftest.services.lock.journeys import JOURNEYS
from tenfold.chaos.selftest.services.lock.probes import PROBES

SERVICE = Service(
    "lock",
    other_workloads=(),
    scenarios=(*PROBES, *JOURNEYS),
    transparency=transparency("lock", "locks", bug="applies-twice"),
    overlaps={
        "failover": "exclusive expires never-early renewed fair delay released",
        "never-early": "renewed exclusive",
        "exclusive": "fenced",
    },
    conformance=conformance("lock", bug="waiters-cannot-withdraw"),
)
