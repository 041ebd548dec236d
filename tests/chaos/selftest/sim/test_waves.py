"""Ordinary seeds make saturated leaders hold writes, and their checks cover those writes."""

import pytest

from tenfold.chaos.selftest.sim.run import Options, run_seed
from tenfold.cluster.errors import Code
from tenfold.node.replication.state_machine.applier import Outcome
from tenfold.node.replication.waves import Waves
from tenfold.proto.gen.kv_pb2 import KvCommand
from tests.chaos.selftest.sim.seeds import run_passing_seed

DURATION_S = 8.0


@pytest.mark.long
def test_a_leader_that_acknowledges_held_writes_is_found(monkeypatch):
    hold = Waves.hold

    def hold_and_acknowledge(waves, leader):
        is_held = hold(waves, leader)
        if is_held:
            for proposal in leader.proposals.queued:
                ops = KvCommand.FromString(proposal.request.body).ops
                if ops and not any(op.kind for op in ops):  # Only plain puts have an empty result.
                    proposal.resolve(Outcome(Code.OK, "", b"", leader.core.commit_index))
        return is_held

    with monkeypatch.context() as patch:
        patch.setattr(Waves, "hold", hold_and_acknowledge)
        results = (run_seed(Options(seed, duration_s=DURATION_S)) for seed in range(3, 20))
        failed = next(result for result in results if result.verdict == "violation")
    run_passing_seed(failed.seed, DURATION_S)
