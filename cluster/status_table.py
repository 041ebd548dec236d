"""The state of each node in one word, and the result of `status()` as a small table for a REPL or a notebook."""

from collections.abc import Iterable, Sequence
from html import escape
from itertools import permutations
from typing import TYPE_CHECKING

from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.membership.contact import Contact, assess_contact

if TYPE_CHECKING:
    from tenfold.cluster.handle import NodeStatus

CUT_OFF = "cut off"
UNRESPONSIVE = "unresponsive"
NO_VALUE = "-"


def find_contact(statuses: Sequence[NodeStatus], rules: Iterable[Rule] = ()) -> Contact:
    """Return the partitions among the responding nodes, by their reports and by the fault rules in force.

    The nodes need a while to miss each other, whereas a rule shows a partition at once, even one in a single direction.
    """
    lost_peers = {status.node: set(status.reply.lost_peers) for status in statuses if status.reply is not None}
    partitions = [rule for rule in rules if rule.kind is Kind.PARTITION]
    for rule in partitions:
        for source, destination in permutations(lost_peers, 2):
            if rule.affects_link(source, destination):
                lost_peers[source].add(destination)
                lost_peers[destination].add(source)
    # Sides are compared as if all had lost the silent nodes, or the first to miss a dead node would look worse off.
    silent = {status.node for status in statuses if status.reply is None}
    isolated = {node for rule in partitions if not rule.peers for node in rule.nodes}
    contact = assess_contact({node: lost | silent for node, lost in lost_peers.items()}, isolated)
    return contact._replace(lost_peers=lost_peers)


def describe_state(status: NodeStatus, contact: Contact) -> str:
    """Return the condition of the node's process, unless it runs but is cut off or does not respond."""
    if status.condition is not Condition.RUNNING:
        return str(status.condition)
    if status.reply is None:
        return UNRESPONSIVE
    return CUT_OFF if status.node in contact.cut_off else str(status.condition)


class StatusList(list["NodeStatus"]):
    """A list of statuses that displays as a table."""

    def _rows(self) -> list[list[str]]:
        """Return the headings and a row for each node, without the columns that are empty."""
        rows = [["node", "zone", "address", "state", "leads", "replicas", "trouble"]]
        contact = find_contact(self)
        for status in self:
            counts, trouble = [NO_VALUE, NO_VALUE], status.trouble
            if (reply := status.reply) is not None:
                counts = [str(sum(replica.role == "leader" for replica in reply.replicas)), str(len(reply.replicas))]
                trouble = reply.trouble or next(filter(None, (replica.quarantine for replica in reply.replicas)), "")
            rows.append([status.node, status.zone, status.address, describe_state(status, contact), *counts, trouble])
        columns = [column for column in zip(*rows, strict=True) if any(column[1:])]
        return [list(row) for row in zip(*columns, strict=True)]

    def __repr__(self) -> str:
        rows = self._rows()
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        return "\n".join("  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows) or "[]"

    def _repr_html_(self) -> str:
        """Jupyter calls this."""
        rows = (
            "".join(f"<{tag}>{escape(cell)}</{tag}>" for cell in row)
            for position, row in enumerate(self._rows())
            for tag in ["td" if position else "th"]
        )
        return f"<table>{''.join(f'<tr>{row}</tr>' for row in rows)}</table>"
