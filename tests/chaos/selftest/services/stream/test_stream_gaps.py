"""A partition that has lost a producer's batch refuses the next one. That is a finding, and not a crash of the run."""

import pytest

from tenfold.chaos.selftest.sim.run import Options, run_seed
from tenfold.cluster.formats.record_batches import read_header
from tenfold.node.engines.stream.machine import StreamMachine
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamOpResult
from tests.chaos.selftest.sim.seeds import describe


@pytest.mark.long
def test_a_gap_in_the_sequence_numbers_of_a_producer_is_reported_as_a_missing_batch(monkeypatch):
    apply_op = StreamMachine._apply_op

    def drop_second_batches(machine, op, stamp, view):
        if op.kind == StreamOp.APPEND and 1 <= read_header(op.data).base_sequence <= 3:
            return StreamOpResult()
        return apply_op(machine, op, stamp, view)

    monkeypatch.setattr(StreamMachine, "_apply_op", drop_second_batches)
    result = run_seed(Options(seed=1, duration_s=2.0, schedule=(), workload="stream"))
    assert result.verdict == "violation", describe(result)
    assert any("last accepted batch is missing" in reason for reason in result.reasons), describe(result)
