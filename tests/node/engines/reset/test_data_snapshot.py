"""A restore writes every table back, however slow the leader is."""

from types import SimpleNamespace

from tenfold.node.engines.reset import data_snapshot
from tenfold.proto.gen.txn_pb2 import TableRows, TxnResult, TxnResults


async def test_the_steps_for_which_the_leader_had_no_time_are_sent_again(monkeypatch):
    restored = []

    async def run_only_the_first_step(replica, term, service, command):
        restored.append(command.ops[0].restored.rows)
        return TxnResults(ops=[TxnResult()]).SerializeToString()

    monkeypatch.setattr(data_snapshot, "commit_as_leader", run_only_the_first_step)
    replica = SimpleNamespace(core=SimpleNamespace(term=1))
    await data_snapshot._restore_tables(replica, [TableRows(rows=b"queues"), TableRows(rows=b"documents")])
    assert restored == [b"queues", b"documents", b""]  # The last step ends the restore.
