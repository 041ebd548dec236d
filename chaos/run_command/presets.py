"""The presets of `chaos run` and `sim run`. A preset is only a set of defaults for their options."""

from collections.abc import Mapping
from typing import NamedTuple

from tenfold.chaos.selftest.workloads.registry import SEPARATE_WORKLOADS, workloads_with


class Preset(NamedTuple):
    summary: str
    defaults: Mapping[str, object]
    """By the field of `RunArguments`."""
    quick_defaults: Mapping[str, object] = {}
    """Those that differ with --quick, beside `QUICK_DEFAULTS`."""


QUICK_DEFAULTS = {"duration": "10s", "rounds": 1}
DEFAULT_PRESET = "services"
PRESETS = {
    "services": Preset(
        "The six core services under kills, pauses, partitions, a power cut, damaged files and a move.",
        {
            "workload": "kv,lock,queue,stream,blob,redis",
            "faults": "kill,pause,partition,power,damage,replace",
            "nodes": 3,
            "shards": 2,
            "duration": "35s",
            "rounds": 1,
            "rate": 120,
        },
        {"faults": "kill"},
    ),
    "core": Preset(
        "Keys and locks under kills, pauses, partitions and a power cut.",
        {
            "workload": "kv,lock",
            "faults": "kill,pause,partition,power",
            "nodes": 3,
            "shards": 2,
            "duration": "40s",
            "rounds": 1,
        },
    ),
    "all": Preset(
        "The workloads of all services, in groups, under nine faults. It takes about 30 minutes.",
        {
            "workload": ",".join(name for name in workloads_with("workload") if name not in SEPARATE_WORKLOADS),
            "faults": "kill,pause,partition,latency,slow-disk,disk-full,clock,kill-all,power",
            "nodes": 3,
            "shards": 4,
            "in_groups": True,
        },
    ),
    "kill": Preset("Keys while nodes are killed.", {"faults": "kill"}),
    "rolling": Preset("Keys while each node restarts. No request may fail.", {"faults": "rolling", "nodes": 3}),
    "members": Preset("Keys while nodes join, are destroyed and are drained.", {"faults": "members", "nodes": 3}),
    "replicas": Preset("Keys while the replication factor changes.", {"faults": "replicas"}),
    "zone": Preset(
        "Keys and locks while each zone is killed, and then cut off with its clients.",
        {"workload": "kv,lock", "faults": "zone", "nodes": 6, "shards": 6, "zones": "a,b,c", "rounds": 1},
    ),
    "any": Preset("Only what the options name.", {}),
}
