"""How the harness checks keys."""

from tenfold.chaos.selftest.sequences.guarantee import conformance, transparency
from tenfold.chaos.selftest.service import Service
from tenfold.chaos.selftest.services.kv.isolation import ISOLATION_JOURNEYS
from tenfold.chaos.selftest.services.kv.journeys import JOURNEYS
from tenfold.chaos.selftest.services.kv.probes import APPLIED_ONCE, EXPIRES, PROBES

SERVICE = Service(
    "kv",
    other_workloads=(),
    scenarios=(*PROBES, *JOURNEYS, *ISOLATION_JOURNEYS),
    transparency=transparency("kv", "keys", bug="applies-twice"),
    overlaps={
        "durable": "linearizable atomic isolated expires swept",
        "isolated": "atomic linearizable",
        "linearizable": "lease-reads applied-once",
        "swept": "expires watched",
    },
    conformance=conformance("kv", bug="deletes-always-find-their-key"),
    replaced_probes={
        APPLIED_ONCE: "an increment whose reply was lost counted once",
        EXPIRES: "keys expired, and none early",
    },
)
