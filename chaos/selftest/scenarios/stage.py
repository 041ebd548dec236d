"""The stage on which scenarios run: real processes, or the simulator.

A stage gives a scenario its clients, its clock and its faults. Scenarios and their runner use no other clock, no
thread, no file and no unseeded randomness, so a simulated seed repeats them.

Whoever sets a stage up runs a `ScenarioRunner` like any workload, and injects the faults:

* It records each fault with the stage's recorder, and `healed` in the end. Journeys continue their calls then.
* It stages some faults for `ScenarioRunner.failovers`, in the steps of `nemesis/failover.py`.
* It may stage the moments of `ScenarioRunner.moments`.
"""

from collections.abc import Callable
from dataclasses import dataclass

from tenfold.chaos.selftest.history import Recorder
from tenfold.chaos.selftest.scenarios.scenario import Scenario
from tenfold.chaos.selftest.workloads.generic.clients import TaskStarter, start_task
from tenfold.client.client import Client

BACKGROUND_PAUSE_S = 1.0


@dataclass(frozen=True)
class Stage:
    recorder: Recorder
    """Writes the history. Its clock is the true time, which no fault changes."""
    new_client: Callable[[float], Client]
    """Returns a client that has not started, given the default deadline of its requests in seconds."""
    shards: int
    seed: int
    has_clock_faults: bool = False
    """Whether the clocks of nodes may jump, or run at other rates than the true time."""
    is_simulated: bool = False
    start: TaskStarter = start_task
    """Starts a task in the process of the clients."""
    follow_partitions: Callable[[Client], Client] = lambda client: client
    """Subjects a journey's client to the faults that cut clients off. A probe must always reach the deposed leader."""
    background_pause_s: float = BACKGROUND_PAUSE_S
    """The pause between two trials of a background probe."""
    own_addresses: Callable[[str], dict[str, str]] | None = None
    """Returns the address at which each node alone serves a protocol, if the nodes cannot be asked for that."""

    def now_s(self) -> float:
        return self.recorder.now_ns() / 1e9

    def can_run(self, scenario: Scenario) -> bool:
        return not (self.is_simulated and (scenario.needs_processes or scenario.guarantee.needs_processes))
