"""Follow the Postgres transactions of pytest's process, which fixtures often keep open around their tests."""

from __future__ import annotations

from dataclasses import dataclass, field

from tenfold.cluster.security.addresses import split_address
from tenfold.cluster.security.local_user import peer_socket_inode
from tenfold.proto.gen.trace_pb2 import TracedRequest


@dataclass
class _Transaction:
    server: str
    is_of_fixture: bool
    body_requests: list[int] = field(default_factory=list)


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

    def end_body(self) -> frozenset[int]:
        """Return the ids of the body's requests in transactions that a fixture has begun and that are still open."""
        enclosed: set[int] = set()
        for transaction in self._open.values():
            enclosed.update(transaction.body_requests if transaction.is_of_fixture else ())
            transaction.body_requests.clear()
        return frozenset(enclosed)

    def is_any_open(self) -> bool:
        """The trace does not show that a client has closed its connection, so this asks the kernel."""
        self._open = {
            client: transaction
            for client, transaction in self._open.items()
            if peer_socket_inode(split_address(client), split_address(transaction.server))
        }
        return bool(self._open)
