"""Run a statement on the cluster's Postgres.

The project may have any driver, or only an asynchronous one. So this speaks the simple query protocol itself, which is
short because a suite's cluster asks for no password. See "Frontend/Backend Protocol" in the PostgreSQL manual.
"""

from __future__ import annotations

import os
import struct
from dataclasses import dataclass
from socket import socket
from typing import BinaryIO

from ..adapters.context import HOST
from ..messages import Cluster

PROTOCOL_VERSION = 3 << 16
HEADER = struct.Struct("!cI")
"""The type of a message, and its length, which includes the four bytes of that number."""
LENGTH_BYTES = 4
TIMEOUT_S = 60.0
ALREADY_EXISTS = ("42P04", "23505")
"""The second code is what the loser of two concurrent CREATE DATABASE gets."""


class StatementFailed(OSError):
    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


@dataclass(frozen=True)
class Server:
    port: int
    user: str
    database: str
    """The one that always exists."""

    @classmethod
    def of(cls, cluster: Cluster) -> Server:
        user, database = (cluster.variables.get(name) or os.environ[name] for name in ("PGUSER", "PGDATABASE"))
        return cls(cluster.ports["postgres"], user, database)

    def create_database(self, name: str) -> None:
        """Create a database unless it exists. Raises OSError."""
        quoted = name.replace('"', '""')
        try:
            self.execute(f'CREATE DATABASE "{quoted}"')
        except StatementFailed as error:
            if error.code not in ALREADY_EXISTS:
                raise

    def execute(self, statement: str) -> None:
        """Raises StatementFailed, or another OSError."""
        startup = struct.pack("!I", PROTOCOL_VERSION) + f"user\0{self.user}\0database\0{self.database}\0\0".encode()
        with socket() as connection, connection.makefile("rb") as replies:
            connection.settimeout(TIMEOUT_S)
            connection.connect((HOST, self.port))
            for kind, body in ((b"", startup), (b"Q", f"{statement}\0".encode())):
                connection.sendall(kind + struct.pack("!I", LENGTH_BYTES + len(body)) + body)
                _read_until_ready(replies)
            connection.sendall(HEADER.pack(b"X", LENGTH_BYTES))  # Terminate


def _read_until_ready(replies: BinaryIO) -> None:
    while len(header := replies.read(HEADER.size)) == HEADER.size:
        kind, length = HEADER.unpack(header)
        body = replies.read(length - LENGTH_BYTES)
        if kind == b"Z":  # ReadyForQuery
            return
        if kind == b"E":  # ErrorResponse
            fields = {field[:1]: field[1:] for field in body.decode(errors="replace").split("\0")}
            raise StatementFailed(fields["C"], fields["M"])
    raise ConnectionResetError("the cluster's Postgres has closed the connection")
