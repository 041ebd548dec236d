"""Check Raft's five safety properties (paper, figure 3) and this implementation's own, across all replicas."""

import itertools

from tenfold.cluster.raft import quorum
from tenfold.cluster.raft.configuration import Configuration, problem_with_change
from tenfold.cluster.raft.read_index import lease_read_index
from tenfold.cluster.types import EntryKind, Role


class Invariants:
    def __init__(self, birth):
        self.members = set(birth.members)  # every replica that has ever been a member
        self.newest = (0, birth)  # the last configuration that anybody applied, and its index
        self.commit = 0  # the highest index that any replica ever knew to be committed
        self._leaders = {}  # term -> replica
        self._entries = {}  # (index, term) -> (term before, kind, payload)
        self._committed = {}  # index -> (term of the entry, term it was known in)
        self._applied = {}
        self._commits = {}  # (replica, start) -> commit index
        self._seen = {}
        self._in_force = {}  # at the last check

    def check(self, replicas):
        replicas = list(replicas)
        for replica in replicas:
            if not replica.up:
                continue
            core = replica.core
            core.check_invariants()
            self._election_safety(replica)
            key = (replica.replica, replica.starts)
            now = (core.log.last_index, core.log.last_term, core.commit_index)
            if self._seen.get(key) != now:
                self._seen[key] = now
                self._log_matching(replica)
                self._commit_grows(replica, replicas)
                self._one_change_at_a_time(replica)
            self._leader_completeness(replica)
        for replica in replicas:
            self._in_force[replica.replica] = replica.core.configuration

    def check_leases(self, replicas):
        """Check that a leader with a valid lease knows every commit that could have been acknowledged."""
        for replica in replicas:
            index = lease_read_index(replica.core) if replica.up else None
            assert index is None or index >= self.commit, f"a lease read of {index} misses {self.commit}"

    def applied(self, entry):
        """State machine safety: no two replicas apply different entries at one index."""
        if entry.kind == EntryKind.CONFIG:
            configuration = Configuration.decode(entry.payload)
            self.members.update(configuration.members)
            self.newest = max(self.newest, (entry.index, configuration), key=lambda replica: replica[0])
        value = (entry.term, entry.kind, entry.payload)
        assert self._applied.setdefault(entry.index, value) == value, (
            f"{entry!r} differs from {self._applied[entry.index]}"
        )

    def _election_safety(self, replica):
        """At most one leader in a term."""
        core = replica.core
        if core.role is Role.LEADER:
            leader = self._leaders.setdefault(core.term, replica.replica)
            assert leader == replica.replica, f"{leader} and {replica.replica} lead term {core.term}"

    def _log_matching(self, replica):
        """Check that equal index and term imply equal entries and, by induction, equal prefixes.

        A single voter leads before its term is durable. After a crash it may reuse that term, which no peer has seen.
        """
        log = replica.core.log
        term = log.base_term
        for index in range(log.base_index + 1, (log.persisted_index if replica.core.alone else log.last_index) + 1):
            entry = log.entry_at(index)
            value = (term, entry.kind, entry.payload)
            assert self._entries.setdefault((index, entry.term), value) == value, f"{entry!r} has two pasts"
            term = entry.term

    def _commit_grows(self, replica, replicas):
        core = replica.core
        key = (replica.replica, replica.starts)
        assert core.commit_index >= self._commits.get(key, 0), "the commit index went back"
        self._commits[key] = core.commit_index
        log = core.log
        for index in range(max(log.base_index, 1), core.commit_index + 1):
            term = log.term_at(index)
            if index not in self._committed:
                self._committed[index] = (term, core.term)
                if index > self.commit:
                    self._durable_on_majority(replica, index, term, replicas)
            assert self._committed[index][0] == term, f"two entries are committed at {index}"
        self.commit = max(self.commit, core.commit_index)

    def _durable_on_majority(self, by, index, term, replicas):
        """Check that a committed entry is fsynced on a majority, of both sets if joint (paper, section 6).

        The configuration at the time of the commit counts, because the leader may leave a joint one in the same step.
        """
        configuration = self._in_force.get(by.replica, by.core.configuration)
        holders = [
            replica.replica
            for replica in replicas
            if replica.durable.base.index >= index or replica.durable.term_at(index) == term
        ]
        for voters in (configuration.voters, configuration.outgoing):
            held = quorum.has_won(dict.fromkeys(holders, True), voters)
            assert held or not voters, f"{index} is committed in {configuration}, but durable on {holders} only"

    def _one_change_at_a_time(self, replica):
        """Check that each log has at most one uncommitted configuration, and that each change is legal."""
        log = replica.core.log
        entries = [log.entry_at(index) for index in range(log.base_index + 1, log.last_index + 1)]
        changes = [entry for entry in entries if entry.kind == EntryKind.CONFIG]
        uncommitted = [entry for entry in changes if entry.index > self.commit]
        assert len(uncommitted) <= 1, f"{replica.replica} holds two changes that are not committed: {uncommitted}"
        configurations = [Configuration.decode(entry.payload) for entry in changes]
        for before, after in itertools.pairwise(configurations):
            problem = problem_with_change(before, after)
            assert not problem, f"{replica.replica} holds {before}, then {after}: {problem}"

    def _leader_completeness(self, replica):
        """A leader holds every entry committed in an earlier term."""
        core = replica.core
        if core.role is not Role.LEADER or core.log.base_index >= self.commit:
            return
        for index in range(self.commit, core.log.base_index, -1):
            term, known_in = self._committed.get(index, (0, 0))
            if term and known_in < core.term:
                assert core.log.term_at(index) == term, (
                    f"leader {replica.replica} of term {core.term} lacks {index}/{term}"
                )
                return  # log matching extends this to all earlier entries
