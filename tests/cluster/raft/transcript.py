"""Transcripts: commands, each followed by a trace of what the cluster did, as in etcd's interaction tests.

A line that starts with "> " is a command, and one with "#" is a comment. A rewrite replaces all other lines.
"""

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import MessageKind
from tests.cluster.raft.network import Cluster


class Transcript:
    def __init__(self):
        self.cluster = Cluster(3)
        self.trace = []

    def run(self, text):
        """Run the commands and return the text with the current trace."""
        result = []
        for line in text.splitlines():
            if line.startswith("> "):
                result += ["", line, *self._command(line[2:].split())]
            elif line.startswith("#"):
                result += [line] if result and result[-1].startswith("#") else ["", line]
        return "\n".join(result[1:]) + "\n"

    def _command(self, words):
        name, *arguments = words
        commands = {
            "cluster": self._cluster,
            "elect": self._elect,
            "campaign": lambda replica, *force: self._replica(replica).core.campaign(force=bool(force)),
            "tick": lambda count, *only: self.cluster.tick(int(count), only=[int(member) for member in only]),
            "begin": lambda replica: self._happened(self._replica(replica).begin()),
            "finish": lambda replica: self._happened(self._replica(replica).finish()),
            "round": lambda: self._happened(self.cluster.work()),
            "settle": self.cluster.settle,
            "propose": lambda replica, *texts: self._note_if_rejected(
                self._replica(replica).propose(*(t.encode() for t in texts))
            ),
            "read": lambda replica: self._note_if_rejected(self._replica(replica).read() is not None),
            "lease-read": lambda replica: self.trace.append(f"lease: {self._replica(replica).core.lease_read_index()}"),
            "transfer": lambda replica, target: self._replica(replica).core.transfer_leadership(int(target)),
            "join": lambda: self.trace.append(f"replica {self.cluster.join()}"),
            "reconfigure": self._reconfigure,
            "crash": lambda replica, *surviving_records: self._replica(replica).crash(
                *(int(member) for member in surviving_records)
            ),
            "start": lambda replica: self._replica(replica).start(),
            "compact": lambda replica, index: self._replica(replica).compact(int(index)),
            "isolate": lambda replica: self.cluster.isolate(int(replica)),
            "cut": lambda sender, receiver: self.cluster.cut.add((int(sender), int(receiver))),
            "lose": self._lose,
            "heal": self.cluster.heal,
            "promises-expire": self.cluster.expire_promises,
            "status": self._status,
        }
        self.trace.clear()
        self.cluster.trace = self.trace
        commands[name](*arguments)
        self.cluster.check()
        return list(self.trace)

    def _replica(self, replica):
        return self.cluster.replicas[int(replica)]

    def _elect(self, replica):
        """Elect a leader without tracing it. Elections have transcripts of their own."""
        self.cluster.trace = None
        self.cluster.elect(int(replica))

    def _happened(self, done):
        if not done:
            self.trace.append("nothing")

    def _note_if_rejected(self, accepted):
        if not accepted:
            self.trace.append("refused: not the leader, or handing over")

    def _cluster(self, voters, *settings):
        pairs = [member.split("=") for member in settings]
        self.cluster = Cluster(int(voters), **{name: int(value) for name, value in pairs})

    def _reconfigure(self, replica, *lists):
        """Propose `voters=1,2,4 learners=5 outgoing=1,2,3 version=2`. Omitted lists are empty, except the voters."""
        core = self._replica(replica).core
        named = dict(part.split("=") for part in lists)
        ids = {
            name: tuple(int(part) for part in text.split(",") if part)
            for name, text in named.items()
            if name != "version"
        }
        version = int(named.get("version", core.configuration.version))
        self._replica(replica).reconfigure(
            Configuration(**({"voters": core.configuration.voters} | ids), version=version)
        )

    def _lose(self, *kinds):
        lost = [MessageKind[kind] for kind in kinds]
        self.cluster.lose = lambda message: message.kind in lost

    def _status(self):
        for member in self.cluster.replicas.values():
            core = member.core
            if not member.up:
                self.trace.append(f"{member.replica} down")
                continue
            line = f"{member.replica} {core.role.value} term={core.term} leader={core.leader} {core.log!r}"
            line += f" commit={core.commit_index} applied={core.applied_index}" + (" silent" if core.quiescent else "")
            if core.configuration != self.cluster.configuration:
                line += f" {core.configuration}"
            self.trace.append(line)
            self.trace += [f"    {peer}: {core.leadership.progress[peer]!r}" for peer in core.peers if core._progress]
