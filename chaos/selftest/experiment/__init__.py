"""Run one chaos experiment: start a cluster, run workloads under faults, heal it, read back, and check the history.

A workload is a set of clients that use one service. The history is the record of their operations and of the faults.
To heal the cluster is to undo all faults, which is also done after an error or an interruption. To read back is to
record the final state of the data for the checkers, which then give their verdict from the history alone.

options.py    what the user has asked for
run.py        starts the cluster, opens the workloads, and records the history
phases.py     the order of a run: load and faults, healing, final reads, final checks
faults.py     which schedules and rounds run, and for how long
tour.py       the faults with which a short run begins
sharing.py    which checks run at each moment of that tour
alarms.py     prints violations while the run is going
forecast.py   estimates the time that is left
idle.py       the faults that hit idle services
artifacts.py  the files that a run leaves

Nothing here names a workload. A workload takes part through the hooks of `BaseWorkload` and `WorkloadSpec`.
"""

from tenfold.chaos.selftest.experiment.artifacts import HISTORY, REPORT, check_run, keep_logs, write_options
from tenfold.chaos.selftest.experiment.options import RATE_PER_S, Options, draw_seed
from tenfold.chaos.selftest.experiment.phases import run_under_load
from tenfold.chaos.selftest.experiment.run import Outcome, inject_kills, run, run_on

__all__ = [
    "HISTORY",
    "RATE_PER_S",
    "REPORT",
    "Options",
    "Outcome",
    "check_run",
    "draw_seed",
    "inject_kills",
    "keep_logs",
    "run",
    "run_on",
    "run_under_load",
    "write_options",
]
