"""Finds out whether a node holds any of the users' data, without reading it. See docs/internals/backup.md.

It asks whatever a reset empties: the state machines, the stores of the shard database, and the reset hooks. A service
that does not say which of its rows are data has all of them counted, so a new one is covered without any code.

The engine of a state machine says so in its module `contents.py`. There, `find_data(machine, view)` quickly returns a
plural noun for a kind of users' data in the view, or "" if there is none.
"""

from collections.abc import Mapping

from tenfold.cluster import extensions
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.extensions import Part
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.reset.hook import NotExaminable, ResetHook
from tenfold.node.replication.replica import Replica
from tenfold.proto.gen.dump_pb2 import FindDataReply


def find_data_in_shard(replica: Replica) -> set[str]:
    """Return kinds of users' data that a data shard holds. Raises UNAVAILABLE if one of its stores cannot be used."""
    kinds = set()
    for name, machine in replica.applier.machines.items():
        view = replica.state.view(name)
        if isinstance(machine, DatabaseMachine):
            if machine.used(view):
                database = machine.reader(view)
                if database.unusable:
                    raise TenfoldError(Code.UNAVAILABLE, database.unusable)
                kinds |= database.find_data()
        else:
            kinds.add(find_data_in_machine(replica, name))
    return kinds - {""}


def find_data_in_machine(replica: Replica, name: str) -> str:
    """Return a kind of users' data that a deterministic state machine holds, or "" if it has none."""
    machine = replica.applier.machines[name]
    view = replica.state.view(name)
    if not any(view.scan(b"", b"")):
        return ""
    contents = extensions.load(Part.ENGINE, extensions.owner(Part.ENGINE, type(machine).__module__), "contents")
    return contents.find_data(machine, view) if contents else f"data of the service {name}"


async def find_data_outside_shards(hooks: Mapping[str, ResetHook]) -> FindDataReply:
    """Ask each hook for the data that its service keeps in memory or replicates by itself."""
    reply = FindDataReply()
    for name, hook in list(hooks.items()):
        try:
            if kind := await hook.find_data():
                reply.kinds.append(kind)
            reply.examined.append(name)
        except NotExaminable as error:
            reply.unexamined[name] = str(error)
    return reply
