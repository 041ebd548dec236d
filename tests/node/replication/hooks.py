"""A replica's hook for tests."""

from tenfold.node.replication.hook import ReplicaHook


class OnProposal(ReplicaHook):
    def __init__(self, callback):
        self.on_proposal = callback
