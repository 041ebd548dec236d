"""Lets a simulated workload file use items. The sidecar deletes those that have expired."""

from functools import partial

from tenfold.chaos.selftest.sim.workloads.user_services import TasksSidecar
from tenfold.extensions.items.engine.background import ItemTasks

create_sidecar = partial(TasksSidecar, "items", ItemTasks)
