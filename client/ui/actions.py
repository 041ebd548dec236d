"""The actions behind the buttons of the dashboard's web page, such as killing a node or injecting a fault.

Each action can also return the command line that has the same effect, which the page shows to the user. A *local*
cluster is one whose nodes run on this host. A fault *rule* is a fault that the nodes apply themselves.
"""

from collections.abc import Callable, Mapping

import msgspec

from tenfold.client.ui.connection import Connection
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.kinds import Direction, Kind
from tenfold.cluster.faults.parameters import ValueType
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.local.local_cluster import LocalCluster

REDRIVE_DEADLINE_S = 30.0
FORM_PARSERS: Mapping[ValueType | None, Callable[[str], object]] = {
    ValueType.NUMBER: float,
    ValueType.INTEGER: int,
    ValueType.FLAG: lambda text: {"true": True}[text],
}


class Action(msgspec.Struct, tag_field="action", forbid_unknown_fields=True, frozen=True):
    """The base of all actions. The page sends one as JSON, with its tag in the field `action`."""

    def command_line(self, connection: Connection) -> str:
        """Return the `tenfold` command that has the same effect, or "" if there is none."""
        raise NotImplementedError

    async def run(self, connection: Connection) -> str:
        """Perform the action, and return a sentence about the result. Raises TenfoldError."""
        raise NotImplementedError


class Kill(Action, tag="kill", frozen=True):
    """Kills a node with SIGKILL."""

    node: str

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("kill", self.node)

    async def run(self, connection: Connection) -> str:
        await connection.cluster.kill(self.node)
        return f"Killed {self.node}."


class Pause(Action, tag="pause", frozen=True):
    """Freezes a node with SIGSTOP."""

    node: str

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("pause", self.node)

    async def run(self, connection: Connection) -> str:
        await connection.cluster.pause(self.node)
        return f"Paused {self.node}."


class Resume(Action, tag="resume", frozen=True):
    """Resumes a paused node."""

    node: str

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("resume", self.node)

    async def run(self, connection: Connection) -> str:
        await connection.cluster.resume(self.node)
        return f"Resumed {self.node}."


class Restart(Action, tag="restart", frozen=True):
    """Starts a node that is down."""

    node: str

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("restart", self.node)

    async def run(self, connection: Connection) -> str:
        await connection.cluster.restart(self.node)
        return f"Started {self.node}."


class AddNode(Action, tag="add-node", frozen=True):
    """Adds a node to a local cluster, and waits until replicas have moved to it."""

    zone: str = ""

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("node", "add", *(("--zone", self.zone) if self.zone else ()))

    async def run(self, connection: Connection) -> str:
        if not isinstance(connection.cluster, LocalCluster):
            raise invalid("action", "a node is added on its own host, with `tenfold serve --join`")
        (node,) = await connection.cluster.add(zones=[self.zone] if self.zone else [])
        moves = await connection.cluster.rebalance()
        place = f" in zone {self.zone}" if self.zone else ""
        return f"Added {node}{place} and moved {format_count(len(moves), 'replica')}."


class Rebalance(Action, tag="rebalance", frozen=True):
    """Spreads the replicas evenly over the nodes, and waits until they have moved."""

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("rebalance")

    async def run(self, connection: Connection) -> str:
        return f"Moved {format_count(len(await connection.cluster.rebalance()), 'replica')}."


class Heal(Action, tag="heal", frozen=True):
    """Removes all faults. In a local cluster, it also resumes and starts nodes."""

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("heal")

    async def run(self, connection: Connection) -> str:
        await connection.cluster.faults.heal()
        return "Removed all faults. Every node is running." if connection.cluster.is_local else "Removed all faults."


class InjectFault(Action, tag="inject-fault", frozen=True):
    """Adds a fault rule, which expires after `duration`.

    An *endpoint fault* affects single requests of one protocol, such as SQS, and its `target` is that protocol. For any
    other fault, `target` is a node.

    `arguments` holds the text of the page's form by the name of each parameter. Empty text leaves a parameter unset,
    and a flag is set by "true". The fields after it are older spellings of some arguments.
    """

    kind: Kind
    target: str
    duration: str
    arguments: dict[str, str] = msgspec.field(default_factory=dict)
    peer: str = ""
    direction: Direction = Direction.BOTH
    amount: str = ""
    op: str = ""
    rate: str = ""

    def _texts(self) -> dict[str, str]:
        """Return the text of each argument that is set."""
        texts = {
            "peers": self.peer,
            "direction": "" if self.direction is Direction.BOTH else self.direction,
            "skew" if self.kind is Kind.CLOCK else "by": self.amount,
            "op": self.op,
            "rate": self.rate,
            **self.arguments,
        }
        return {name: text for name, text in texts.items() if text} | {"duration": self.duration}

    def command_line(self, connection: Connection) -> str:
        """Return the `tenfold fault` command, with an option for each argument that is set."""
        parameters = {parameter.name: parameter for parameter in self.kind.spec.all_parameters}
        words = ["fault", self.kind, self.target]
        for name, text in self._texts().items():
            if parameter := parameters.get(name):
                words += [parameter.option] if parameter.type is ValueType.FLAG else [parameter.option, text]
        return connection.command_line(*words)

    async def run(self, connection: Connection) -> str:
        types = {parameter.name: parameter.type for parameter in self.kind.spec.all_parameters}
        arguments: dict[str, object] = {}
        for name, text in self._texts().items():
            try:
                arguments[name] = FORM_PARSERS.get(types.get(name), str)(text)
            except ValueError, KeyError:
                raise invalid(name, f"{text!r} is not a valid {types[name].name.lower()}") from None
        handle = await connection.faults.add(Rule.from_arguments(self.kind, self.target, arguments))
        return f"Injected {handle.rule}."


class RemoveFault(Action, tag="remove-fault", frozen=True):
    """Removes one fault rule."""

    id: str

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("fault", "remove", self.id)

    async def run(self, connection: Connection) -> str:
        await connection.faults.remove(self.id)
        return "Removed the fault."


class Redrive(Action, tag="redrive", frozen=True):
    """Moves the dead letters in a queue back to their source queues."""

    queue: str

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("queue", "redrive", name=self.queue)

    async def run(self, connection: Connection) -> str:
        async with connection.create_client(REDRIVE_DEADLINE_S) as client:
            moved = await client.queue.redrive(self.queue)
        return f"Moved {format_count(moved, 'dead letter')} back."


class StartClients(Action, tag="start-clients", frozen=True):
    """Starts light clients of the core services."""

    def command_line(self, connection: Connection) -> str:
        return connection.command_line("chaos", "watch")

    async def run(self, connection: Connection) -> str:
        connection.clients.start()
        return "The clients are starting."


class StopClients(Action, tag="stop-clients", frozen=True):
    """Stops them, as Ctrl-C does in a terminal."""

    def command_line(self, connection: Connection) -> str:
        return ""

    async def run(self, connection: Connection) -> str:
        connection.clients.stop()
        return "The clients are stopping."


class KillHolder(Action, tag="kill-holder", frozen=True):
    """Stops the client that holds their lock, without a release. In a terminal, that happens by itself."""

    def command_line(self, connection: Connection) -> str:
        return ""

    async def run(self, connection: Connection) -> str:
        worker = await connection.clients.kill_holder()
        return f"Killed {worker}, the holder of the lock."


ClientsAction = StartClients | StopClients | KillHolder
NodeAction = Kill | Pause | Resume | Restart | AddNode
AnyAction = NodeAction | Rebalance | Heal | InjectFault | RemoveFault | Redrive | ClientsAction


class Button(msgspec.Struct, frozen=True):
    """A button of the page. It shows `command`, and sends `action` back when it is pressed."""

    label: str
    command: str
    action: Action


def create_button(connection: Connection, label: str, action: Action) -> Button:
    """Return a button that runs `action`, with the equivalent command line."""
    return Button(label, action.command_line(connection), action)
