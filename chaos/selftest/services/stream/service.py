"""How the harness checks streams."""

from tenfold.chaos.selftest.sequences.guarantee import transparency
from tenfold.chaos.selftest.service import Service
from tenfold.chaos.selftest.services.stream.journeys import JOURNEYS
from tenfold.chaos.selftest.services.stream.probes import PROBES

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
)
