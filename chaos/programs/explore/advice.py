"""Advice for the usual reasons why a program fails without any fault. It is only text, and affects no verdict."""

from __future__ import annotations

import re

from tenfold.chaos.programs.explore.runs import Run
from tenfold.chaos.programs.gating.trace import Status
from tenfold.chaos.programs.runtime.experiment import Experiment

REFUSED_CONNECTION = re.compile(r"(?i)connection refused|ECONNREFUSED|could not connect")


def advise_on_failure(run: Run, experiment: Experiment) -> str:
    """Return what to change, or "" if the run does not show that."""
    assert run.failure is not None
    if not run.trace.request_count and REFUSED_CONNECTION.search(run.failure.run.output):
        ports = "" if experiment.standard_ports else ", or add --standard-ports if its addresses are fixed"
        return f"the program did not reach the cluster: let it read REDIS_URL, DATABASE_URL and the like{ports}"
    last = next(reversed(run.trace.requests), None)
    if experiment.setup is None and run.gave_up and last is not None and last.status is Status.ERROR:
        return (
            f"its last request, {last.message.operation}, got {last.outcome}. Each run starts with an empty cluster, "
            "so create tables, queues and buckets with --setup"
        )
    return ""
