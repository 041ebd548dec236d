"""How the harness checks blobs."""

from tenfold.chaos.selftest.sequences.guarantee import conformance, transparency
from tenfold.chaos.selftest.service import Service
from tenfold.chaos.selftest.services.blob.journeys import JOURNEYS
from tenfold.chaos.selftest.services.blob.probes import CONDITIONAL, PROBES, WHOLE

SERVICE = Service(
    "blob",
    other_workloads=(),
    scenarios=(*PROBES, *JOURNEYS),
    transparency=transparency("blob", "buckets", bug="applies-twice"),
    sidecars=("blob",),
    overlaps={
        "durable": "linearizable whole listed repaired collected",
        "linearizable": "whole conditional",
    },
    unobservable=("repaired", "collected", "redundant"),
    conformance=conformance("blob", bug="listings-are-cached"),
    replaced_probes={
        WHOLE: "abandoned uploads left no object, and a complete one had every byte",
        CONDITIONAL: "writes with an outdated condition were refused",
    },
)
