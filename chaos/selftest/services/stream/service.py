"""How the harness checks streams."""

from tenfold.chaos.selftest.sequences.guarantee import conformance, transparency
from tenfold.chaos.selftest.service import Service
from tenfold.chaos.selftest.services.stream.journeys import JOURNEYS
from tenfold.chaos.selftest.services.stream.probes import AT_LEAST_ONCE, CONDITIONAL, OFFSETS, PROBES, WINDOWS

SERVICE = Service(
    "stream",
    other_workloads=(),
    scenarios=(*PROBES, *JOURNEYS),
    transparency=transparency("stream", "topics", bug="applies-twice"),
    overlaps={
        "durable": "produced-once offsets at-least-once retention compacted",
        "not-repeated": "produced-once offsets",
        "ordered": "produced-once",
        "offsets": "at-least-once",
    },
    conformance=conformance("stream", bug="windows-lose-their-rows"),
    replaced_probes={
        CONDITIONAL: "appends that expected an old offset were refused",
        OFFSETS: "a new member continued at the committed offset",
        AT_LEAST_ONCE: "an unfinished record was delivered again",
        WINDOWS: "a second worker completed the windows with the exact count",
    },
)
