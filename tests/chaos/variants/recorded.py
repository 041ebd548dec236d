"""An experiment without processes, whose history has the outage that a test asks for."""

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.nemesis.faults.zones import ALL_ZONES
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.history import CLUSTER, Recorder, make_header

PUTS = 25
INTERVAL_S = 0.02


def record(options, directory, *, outage_s, loses_write=False, pauses=0, elections=1, progress=lambda line: None):
    """One client puts, a node is killed, the next put waits for `outage_s`, and more puts follow. Returns the check.

    It follows no timeline. The `pauses` come last. A run with zones begins with a rebalance.
    """
    directory.mkdir(parents=True, exist_ok=True)
    experiment.write_options(options, directory)
    now_s, version = 0.0, 0

    def put(latency_s):
        nonlocal now_s, version
        version += 1
        recorder.record(1, "invoke", "put", key="k", value=f"v{version}", shard=1)
        now_s += latency_s
        recorder.record(1, "ok", "put", key="k", version=version, shard=1)
        now_s += max(0.001, INTERVAL_S - latency_s)

    header = make_header(options.seed, {**options.for_header(), "timeline": []}, {"nodes": ["n1", "n2", "n3"]})
    with Recorder(directory / experiment.HISTORY, header, lambda: round(now_s * 1e9)) as recorder:
        if options.zones:
            put(0.002)
            for type in ("invoke", "ok"):
                recorder.record_fault(type, "rebalance", node=ALL_ZONES)
        for _ in range(PUTS):
            put(0.002)
        for type in ("invoke", "ok"):
            recorder.record_fault(type, "kill", node="n1")
        put(outage_s)
        for _ in range(PUTS):
            put(0.001)
        for type in ("invoke", "ok"):
            recorder.record_fault(type, "restart", node="n1")
        for step in ("pause", "resume") * pauses:
            for type in ("invoke", "ok"):
                recorder.record_fault(type, step, node="n3")
        for term, node in enumerate(["n1", *["n2"] * elections], 4):
            recorder.record(CLUSTER, "ok", "led", node=node, shard=1, term=term, occurred_ns=0, voters=[[node]])
        recorder.record_fault("ok", "healed")
        now_s += INTERVAL_S
        version -= loses_write
        recorder.record(2, "invoke", "get", key="k", shard=1, final=True)
        recorder.record(2, "ok", "get", key="k", shard=1, final=True, value=f"v{version}", version=version)
    return experiment.check_run(directory, progress, ClusterTimeline())
