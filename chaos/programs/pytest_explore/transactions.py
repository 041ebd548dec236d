"""Follow the Postgres transactions of pytest's process, which fixtures often keep open around their tests."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import NamedTuple

from tenfold.cluster.security.addresses import split_address
from tenfold.cluster.security.local_user import peer_socket_inode
from tenfold.proto.gen.trace_pb2 import TracedRequest

SAVEPOINT_STATEMENT = re.compile(
    r'(?:^|; *)(SAVEPOINT|RELEASE|ROLLBACK(?: WORK| TRANSACTION)? TO)(?: SAVEPOINT)? "?([^\s";]+)', re.IGNORECASE
)


class Enclosure(NamedTuple):
    """The body's requests within a transaction that began before the body and was never committed, by their ids."""

    requests: frozenset[int]
    hidden_commits: dict[int, int]
    """What would have committed each without that transaction: itself, or the RELEASE of its outermost savepoint."""


@dataclass
class _Transaction:
    server: str
    is_of_fixture: bool
    body_requests: list[int] = field(default_factory=list)
    commits: dict[int, int] = field(default_factory=dict)
    savepoints: dict[str, int] = field(default_factory=dict)
    """The id of the request that set each."""

    def note_savepoints(self, message: TracedRequest) -> None:
        """Within a test's transaction, an application begins, commits and aborts its own by means of savepoints."""
        for verb, name in SAVEPOINT_STATEMENT.findall(message.summary) if message.is_housekeeping else ():
            if verb.upper() == "SAVEPOINT":
                self.savepoints[name] = message.id
            elif start := self.savepoints.pop(name, None):
                for request in [request for request in self.commits if request > start]:
                    if verb.upper() == "RELEASE":
                        self.commits[request] = message.id
                    else:
                        del self.commits[request]


class Transactions:
    def __init__(self) -> None:
        self._open: dict[str, _Transaction] = {}  # by the client's address

    def note(self, message: TracedRequest, *, is_in_body: bool) -> None:
        if message.protocol != "postgres":
            return
        if not message.in_transaction:
            self._open.pop(message.client, None)
            return
        transaction = self._open.setdefault(message.client, _Transaction(message.server, not is_in_body))
        if is_in_body:
            transaction.body_requests.append(message.id)
            transaction.commits[message.id] = message.id
        transaction.note_savepoints(message)

    def end_body(self) -> Enclosure:
        enclosed: set[int] = set()
        commits: dict[int, int] = {}
        for transaction in self._open.values():
            if transaction.is_of_fixture:
                enclosed.update(transaction.body_requests)
                commits |= transaction.commits
            transaction.body_requests.clear()
            transaction.commits.clear()
        return Enclosure(frozenset(enclosed), commits)

    def is_any_open(self) -> bool:
        """The trace does not show that a client has closed its connection, so this asks the kernel."""
        self._open = {
            client: transaction
            for client, transaction in self._open.items()
            if peer_socket_inode(split_address(client), split_address(transaction.server))
        }
        return bool(self._open)
