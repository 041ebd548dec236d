"""The nemesis, which executes a fault schedule and finally heals the cluster. The term comes from Jepsen.

A schedule lists the faults of one simulated run with their times. The handler of a fault either acts at once and
returns a description of what it did, or returns a fault script: a generator that yields the seconds until its next
step.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType

from tenfold.chaos.selftest.sim.faults import (
    basic,
    damage,
    membership,
    reconfiguration,
    replication,
    stopped_files,
    traps,
)
from tenfold.chaos.selftest.sim.faults.schedule import Fault
from tenfold.chaos.selftest.sim.faults.toolkit import FaultScript, FaultToolkit, NoTarget

FaultHandler = Callable[[FaultToolkit, Fault], str | FaultScript]

HANDLERS: Mapping[str, FaultHandler] = MappingProxyType(
    {
        "kill": basic.kill_node,
        "kill-leader": basic.kill_leader,
        "power": basic.cut_power,
        "power-all": basic.cut_all_power,
        "move": basic.change_address,
        "move-all": basic.change_all_addresses,
        "stop": basic.stop_gracefully,
        "pause": basic.pause_node,
        "pause-leader": basic.pause_leader,
        "cut": basic.partition_pair,
        "isolate": basic.isolate_leader,
        "deafen": basic.isolate_one_way,
        "split": basic.split_cluster,
        "client-cut": basic.partition_client,
        "reset": basic.reset_connections,
        "linger": basic.linger_connections,
        "clog": basic.clog_links,
        "slow-link": basic.slow_links,
        "slow-disk": basic.slow_disk,
        "stall-disk": basic.stall_disk,
        "stall-state": basic.stall_state,
        "full-disk": basic.fill_disk,
        "failed-sync": basic.fail_sync,
        "unreadable": basic.fail_reads,
        "clock-jump": basic.jump_wall_clock,
        "clock-rate": basic.change_clock_rate,
        "flip": damage.flip_data_bit,
        "flip-sealed": damage.flip_metadata_bit,
        "stale-block": damage.lose_log_write,
        "wipe": damage.wipe_disk,
        "corrupt": stopped_files.corrupt_file,
        "older-folder": stopped_files.restore_older_folder,
        "join": membership.join_node,
        "drain": membership.drain_node,
        "replicas": membership.change_replication_factor,
        "bury": membership.lose_node,
        "at-election": traps.attack_at_election,
        "at-vote": traps.attack_at_vote,
        "at-commit": traps.attack_at_commit,
        "at-flush": traps.attack_at_flush,
        "at-roll": traps.attack_at_segment_roll,
        "at-snapshot": traps.attack_at_snapshot,
        "at-sync": traps.cut_power_during_sync,
        "hunt": traps.attack_every_leader,
        "seesaw": traps.alternate_leaders,
        "strand": traps.strand_leader,
        "old-leader": traps.isolate_slow_leader,
        "slow-answers": traps.delay_follower_replies,
        "rival": replication.provoke_rival_candidate,
        "client-away": replication.outlast_client_sessions,
        "laggard": replication.force_snapshot,
        "old-word": replication.deliver_stale_replies,
        "lost-answers": replication.drop_follower_replies,
        "at-change": reconfiguration.attack_at_configuration_change,
    }
)
"""The handler of each kind of fault in `schedule.py`. The keys are stored in saved runs, so they do not change."""


class Nemesis(FaultToolkit):
    """Calls the handler of each fault when it is due."""

    def run(self, schedule: Sequence[Fault]) -> None:
        """Schedule all faults on the loop. Their times count from now."""
        for fault in schedule:
            self.loop.schedule_at(self.loop.now + fault.at_s, self._inject, fault)

    def heal(self) -> None:
        """Undo all active faults and inject no more. Nodes that are down stay down."""
        self.healed = True
        for undo in list(self._pending_undos.values()):
            undo()
        self._pending_undos.clear()
        self.cluster.network.heal()
        for host in self.cluster.hosts.values():
            if host.storage.disk.fail_sync_in is not None:
                host.failure_expected = False  # the sync has not failed yet, and now it never will
            host.storage.heal()
            host.clock.set_rate(1.0)
            if host.process is not None:
                self.loop.resume(host.process)

    def _inject(self, fault: Fault) -> None:
        """Run the handler of a fault that is due. A fault that finds no target is skipped."""
        if self.healed:
            return
        self.cluster.transcript.note("nemesis", f"{fault.kind} {fault.for_s}")
        try:
            outcome = HANDLERS[fault.kind](self, fault)
        except NoTarget:
            return
        if isinstance(outcome, str):
            self.record(fault.kind, outcome)
        else:
            self._step(outcome)

    def _step(self, script: FaultScript) -> None:
        """Run the next step of a fault script, and schedule the one after it."""
        if self.healed:
            return
        try:
            delay_s = next(script)
        except (StopIteration, NoTarget):
            return
        self.loop.schedule_at(self.loop.now + delay_s, self._step, script)
