"""The chart of latency against throughput as an SVG file, for documents."""

from __future__ import annotations

import textwrap
from itertools import cycle
from pathlib import Path

from tenfold.bench.studies.load.results import Results
from tenfold.bench.studies.replication.plan import format_replicas
from tenfold.chaos.base.report.plots import COLOURS, finish, pyplot

TITLE_WIDTH = 110


def write_plot(path: Path, results: Results) -> bool:
    """Draw the median and the p99 side by side. Return False if matplotlib is missing."""
    plt = pyplot()
    if plt is None:
        return False
    figure, (median_panel, tail_panel) = plt.subplots(1, 2, figsize=(9.0, 3.8), sharey=True)
    for curve, colour in zip(results.curves, cycle(COLOURS)):
        steps = [step for step in curve.steps if step.has_latencies]
        served = [step.served_per_s for step in steps]
        style = {"marker": "o", "markersize": 4, "color": colour, "label": format_replicas(curve.replicas)}
        median_panel.plot(served, [step.p50_ms for step in steps], **style)
        tail_panel.plot(served, [step.p99_ms for step in steps], **style)
    for panel, name in ((median_panel, "median"), (tail_panel, "p99")):
        panel.set(xlabel="requests served a second", ylabel=f"{name} latency (ms)", yscale="log")
        panel.set_xlim(left=0)
        panel.minorticks_off()
        panel.locator_params(axis="x", nbins=5)  # More labels of five digits would touch.
        panel.xaxis.set_major_formatter("{x:,g}")
        panel.yaxis.set_major_formatter("{x:,g}")
        panel.grid(True, linewidth=0.3)
    figure.suptitle(textwrap.fill(results.workload, TITLE_WIDTH), fontsize="medium", parse_math=False)
    finish(plt, figure, median_panel, path)
    return True
