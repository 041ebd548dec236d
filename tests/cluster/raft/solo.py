"""A single core driven by hand, for testing rules about one message."""

import random

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.core import RaftCore
from tenfold.cluster.raft.log import RaftLog
from tenfold.cluster.raft.messages import Entry, HardState, Message, MessageKind
from tenfold.cluster.raft.read_index import lease_read_index
from tenfold.cluster.raft.state import NEVER
from tenfold.cluster.types import EntryKind, Role
from tests.cluster.raft.network import small_settings

VOTERS = Configuration((1, 2, 3))


def entries(*terms, first=1):
    """Return one entry per term. Its payload names its index and term, so equal positions hold equal entries."""
    return [
        Entry(index, term, EntryKind.NORMAL, f"{index}/{term}".encode())
        for index, term in enumerate(terms, start=first)
    ]


def config(index, term, configuration):
    return Entry(index, term, EntryKind.CONFIG, configuration.encode())


class Solo:
    """Replica 1 of `voters` or of a configuration, with a durable log that is given or built from terms."""

    def __init__(self, *terms, term=0, vote=0, commit=0, applied=0, voters=3, configuration=None, log=None, **settings):
        log = log or entries(*terms)
        term = term or max((entry.term for entry in log), default=0)
        self.core = RaftCore(
            replica=1,
            configuration=configuration or Configuration(tuple(range(1, voters + 1))),
            hard_state=HardState(term, vote, commit),
            log=RaftLog(0, 0, log),
            applied_index=applied,
            settings=small_settings(**settings),
            random=random.Random(1),
        )

    def message(self, kind, sender=2, term=0, **fields):
        if kind == MessageKind.SNAPSHOT:
            fields.setdefault("configuration", self.core.configuration)
        return Message(kind, sender, 1, term or self.core.term, **fields)

    def step(self, kind, sender=2, term=0, **fields):
        """Step one message and return the messages that the core sends."""
        self.core.step(self.message(kind, sender, term, **fields))
        return self.sync()

    def ready(self):
        self.core.check_invariants()
        return self.core.ready()

    def sync(self):
        """Run one round of the driver."""
        ready = self.ready()
        self.persist()
        if ready.committed:
            self.core.applied(ready.committed[-1].index)
        self.core.check_invariants()
        return ready.messages_now + ready.messages_after

    def persist(self):
        log = self.core.log
        self.core.persisted(log.handed_index, log.term_at(log.handed_index) or 0)

    def terms(self):
        log = self.core.log
        return [log.term_at(index) or 0 for index in range(log.base_index + 1, log.last_index + 1)]

    def time_out(self):
        """Ticks until the core campaigns."""
        for _ in range(3 * self.core.settings.election_ticks_max):
            self.core.tick()
            if self.core.role is not Role.FOLLOWER:
                return self.sync()
        raise AssertionError("no election")

    def keep_lease(self):
        """Make the leader hold a lease for as long as it can, without being asked for one."""
        self.core.lease_wanted_until = NEVER

    def lease(self):
        """Return what a lease read would see, without asking for a lease."""
        return lease_read_index(self.core)

    def become_leader(self):
        """Win the pre-vote and the vote, and return the messages sent as the leader."""
        self.time_out()
        core = self.core
        for kind, term in ((MessageKind.PRE_VOTE_REPLY, core.term + 1), (MessageKind.VOTE_REPLY, core.term + 1)):
            for peer in core.peers:
                if core.role is not Role.LEADER:
                    core.step(self.message(kind, peer, term))
            sent = self.sync()
        assert core.role is Role.LEADER
        return sent

    def acknowledge(self, *peers, index=0):
        """Let followers acknowledge the whole log, or up to `index`, and return the messages that the core sends."""
        index = index or self.core.log.last_index
        sent = []
        for peer in peers:
            sent += self.step(
                MessageKind.APPEND_REPLY, peer, index=index, context=self.core.leadership.progress[peer].sent_stamp
            )
        return sent

    def answer(self, *peers):
        """Let these followers answer the last message sent to them, unless they have been removed."""
        for peer in (follower for follower in peers if follower in self.core._progress):
            self.step(MessageKind.HEARTBEAT_REPLY, peer, context=self.core.leadership.progress[peer].sent_stamp)

    def run(self, ticks, *answering):
        """Run for some ticks, during which no other follower answers."""
        for _ in range(ticks):
            self.core.tick()
            self.sync()
            if self.core.role is Role.LEADER:
                self.answer(*answering)


def leading(*holders, configuration=VOTERS, **settings):
    """A leader of term 1 whose first entry is held by `holders`, or by everybody if none is named."""
    solo = Solo(configuration=configuration, **settings)
    solo.keep_lease()
    solo.become_leader()
    solo.acknowledge(*(holders or solo.core.peers))
    assert solo.core.commit_index == solo.core.term_start == 1
    return solo


def of(messages, kind, receiver=0):
    return [message for message in messages if message.kind == kind and receiver in (0, message.receiver)]
