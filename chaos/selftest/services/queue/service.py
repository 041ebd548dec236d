"""How the harness checks queues."""

from tenfold.chaos.selftest.sequences.guarantee import conformance, transparency
from tenfold.chaos.selftest.service import Service
from tenfold.chaos.selftest.services.queue.journeys import JOURNEYS
from tenfold.chaos.selftest.services.queue.probes import PROBES, REPLACED_PROBES

SERVICE = Service(
    "queue",
    other_workloads=(),
    scenarios=(*PROBES, *JOURNEYS),
    transparency=transparency("queue", "queues", bug="queues-keep-ids-in-memory"),
    sidecars=("queue", "txn"),
    overlaps={
        "durable": "dead-letters moved-once redelivered delayed retention",
        "not-repeated": "sent-once moved-once",
        "exclusive": "in-flight redelivered result-once",
        "in-flight": "redelivered",
        "dead-letters": "moved-once",
    },
    conformance=conformance("queue", bug="queues-ignore-delays"),
    replaced_probes=REPLACED_PROBES,
)
