"""What a client holds until a timeout, such as a received message or a lease. See docs/internals/protocols.md.

Each engine has the functions that end its *holdings* early. Such a function has the effect of the timeout, and returns
whether the client still had the holding. If not, it changes nothing.
"""

from collections.abc import Awaitable, Callable

from tenfold.node.faults.ticket import current_ticket
from tenfold.proto.gen.txn_pb2 import TxnOp

LEASE_MS_MAX = 600_000
"""A key with a longer TTL is an idempotency marker, and not a lease."""

RunOp = Callable[[TxnOp], Awaitable[bytes]]
"""Commits an operation in a shard database, and returns its encoded result."""


def note_holding(description: str, expire: Callable[[], Awaitable[bool]]) -> None:
    """Record that the client of the running request holds something, if a gate watches that request."""
    if ticket := current_ticket():
        ticket.holds(description, expire)
