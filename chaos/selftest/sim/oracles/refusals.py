"""The refusal oracle, which checks that a definite failure of a write is true.

Invariant: a leader reports no definite failure for a proposal that it has appended, unless applying the entry gave that
result. The next leader may commit any entry of the log.

A history seldom shows such a mistake, because the client's retry hides it unless the deadline passes first.
"""

from tenfold.chaos.selftest.sim.oracles.failures import FailureKind, ReportViolation
from tenfold.cluster.errors import TABLE, Code
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.applier import Outcome
from tenfold.node.replication.tickets import Proposal


class RefusalOracle:
    """Follows each proposal from the moment at which it is appended until it has an outcome."""

    def __init__(self, report: ReportViolation) -> None:
        self._report = report
        self._appended: dict[Replica, dict[Proposal, int]] = {}  # each with the index of its entry

    def watch(self, node_name: str, replica: Replica) -> None:
        """Wrap the methods by which the replica appends and answers proposals."""
        appended = self._appended[replica] = {}
        proposals = replica.proposals
        track, resolve = proposals._track, proposals.resolve

        def record_and_track(index: int, batch: list[Proposal]) -> None:
            appended.update(dict.fromkeys(batch, index))
            track(index, batch)

        def check_and_resolve(index: int, batch: list[Proposal], outcomes: list[Outcome]) -> None:
            for proposal in batch:
                if appended.pop(proposal, None):
                    self._check_early_outcome(node_name, replica, proposal, index)
            resolve(index, batch, outcomes)

        proposals._track = record_and_track  # type: ignore[method-assign]  # instruments this instance
        proposals.resolve = check_and_resolve  # type: ignore[method-assign]  # instruments this instance

    def check(self, node_name: str, replica: Replica) -> None:
        """Check the proposals that were answered although their entries are not applied."""
        appended = self._appended[replica]
        for proposal in [proposal for proposal in appended if proposal.outcome is not None]:
            self._check_early_outcome(node_name, replica, proposal, appended.pop(proposal))

    def on_replica_stopped(self, node_name: str, replica: Replica) -> None:
        if replica in self._appended:
            self.check(node_name, replica)
            del self._appended[replica]

    def _check_early_outcome(self, node_name: str, replica: Replica, proposal: Proposal, index: int) -> None:
        if proposal.outcome is not None and (code := Code(proposal.outcome.code)) and TABLE[code].definite:
            self._report(
                FailureKind.FALSE_REFUSAL,
                f"false refusal: {node_name} answers a write with {code.name}, which means that it had no effect, "
                f"although it has appended the write as entry {index} of shard {replica.shard}",
            )
