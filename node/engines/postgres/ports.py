"""The interfaces through which the election reaches the outside. The simulator supplies models of them."""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple, Protocol

from tenfold.client.client import Client
from tenfold.cluster.ports import Clock
from tenfold.node.engines.postgres.election import Position


class ReplicationStatus(NamedTuple):
    """What a primary reports about its standbys."""

    streaming: list[str]
    """The nodes that stream its WAL."""
    quorum_in_force: bool
    """Whether all their WAL senders have certainly loaded the quorum that was configured last."""


class ServerPort(Protocol):
    """This node's Postgres server. `server.Server` documents the methods. They may raise ServerError."""

    node: str
    socket_path: str

    @property
    def has_data(self) -> bool: ...
    @property
    def node_exists(self) -> bool: ...
    @property
    def is_running(self) -> bool: ...
    @property
    def has_crashed(self) -> bool: ...
    async def create_data(self) -> None: ...
    async def copy_from_primary(self) -> None: ...
    def configure(self, quorum: str) -> None: ...
    async def start(self, *, as_primary: bool = False) -> None: ...
    async def stop(self, shutdown_signal: signal.Signals = signal.SIGINT) -> None: ...
    async def read_wal_end(self) -> Position: ...
    async def promote(self) -> None: ...
    async def read_replication_status(self) -> ReplicationStatus: ...
    async def create_defaults(self) -> None: ...
    async def commit_term_record(self, term: int, secret: str) -> None: ...
    def socket_of(self, node: str) -> str: ...
    async def is_listening_on(self, node: str) -> bool: ...
    async def is_certainly_dead(self, node: str) -> bool: ...
    async def has_wal_sender_at(self, path: str) -> bool: ...


class RelayPort(Protocol):
    """The standby's only route to a primary. `relay.Relay` documents the members."""

    on_disconnect: Callable[[], None]
    may_connect: Callable[[str], Awaitable[bool]]

    @property
    def connection(self) -> object: ...
    def set_target(self, target: str | None) -> None: ...


class ProxyPort(Protocol):
    """This node's proxy for SQL clients."""

    lease_valid_until: float
    """The monotonic time until which no other primary can exist. After it, the proxy holds back responses."""

    def set_primary(self, primary: str | None) -> None:
        """Send clients to the server with this socket path, or make them wait if it is None."""


class Ports(NamedTuple):
    """Everything that a `Member` depends on."""

    client: Client
    server: ServerPort
    relay: RelayPort
    proxy: ProxyPort
    clock: Clock
    members: Callable[[], Collection[str]]
    """Returns the nodes of the cluster, without those that are being removed."""
    wake_peers: Callable[[Collection[str]], Awaitable[Collection[str]]]
    """Makes the given nodes start their servers, and returns those that answered."""
