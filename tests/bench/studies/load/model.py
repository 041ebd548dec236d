"""Steps and curves of `tenfold bench load` with given figures."""

from tenfold.bench.harness.ratios import Figure
from tenfold.bench.studies.load.curve import Curve, Setup, Step
from tenfold.bench.studies.load.utilization import LoopTime, Utilization

IDLE = LoopTime(running=0.1, waiting=0.0)
NODES = ("n1", "n2", "n3")
QUIET = Utilization(4, 0.1, 0.0, [IDLE], dict.fromkeys(NODES, IDLE), dict.fromkeys(NODES, 0.05))


def step(offered, served, utilization=QUIET, **fields):
    figures = {"served_per_s": served, "p50_ms": 2.0, "p99_ms": 9.0}
    slices = {name: Figure(value, 0.98 * value, 1.02 * value) for name, value in figures.items()}
    requests = int(served if offered == float("inf") else offered)
    return Step(offered, **figures, utilization=utilization, requests=requests, slices=slices, **fields)


def search(serve):
    curve, rate = Curve(Setup(3, 3)), 100.0
    while rate is not None:
        curve.add(step(rate, serve(rate)))
        rate = curve.next_rate()
    return curve
