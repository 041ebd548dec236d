"""Registers as rows of a Cassandra table, through an unmodified cassandra-driver with its default retry policy.

A register is a key that clients put, get and compare-and-set, and the history of these operations must be linearizable.
Each row has the register's value and its version, which counts the writes.
"""

from __future__ import annotations

import asyncio
import ssl
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from cassandra import ConsistencyLevel, DriverException, Unavailable
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import Cluster, NoHostAvailable
from cassandra.connection import ConnectionException
from cassandra.policies import ConstantReconnectionPolicy
from cassandra.protocol import ErrorMessage, OverloadedErrorMessage

from tenfold.client.kv.results import KvValue
from tenfold.cluster.errors import Code, TenfoldError

RECONNECT_S = 0.2
SCHEMA = (
    "CREATE KEYSPACE IF NOT EXISTS chaos WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
    "CREATE TABLE IF NOT EXISTS chaos.registers (name text PRIMARY KEY, value text, version int)",
)
READ = "SELECT value, version FROM chaos.registers WHERE name = ?"
CREATE = "INSERT INTO chaos.registers (value, version, name) VALUES (?, 1, ?) IF NOT EXISTS"
REPLACE = "UPDATE chaos.registers SET value = ?, version = ? WHERE name = ? IF version = ?"
DRIVER_ERRORS = (DriverException, NoHostAvailable, ConnectionException, ErrorMessage, OSError)


class CassandraRegisters:
    """The register workload's `Store`. It reads at QUORUM, and writes with lightweight transactions (`IF`).

    `variables` are those that `tenfold env` prints. The driver's calls block, so they run on a pool of `threads`.
    """

    def __init__(self, variables: Mapping[str, str], threads: int) -> None:
        self._variables = variables
        self._threads = ThreadPoolExecutor(threads, "cassandra")
        self._connecting = threading.Lock()
        self._session: Any = None
        self._prepared: dict[str, Any] = {}

    async def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)
        if self._session is not None:
            await asyncio.to_thread(self._session.cluster.shutdown)

    def _connect(self) -> None:
        """Create the session, the table and the prepared statements. Raises TenfoldError with UNREACHABLE."""
        variables = self._variables
        login = variables["CASSANDRA_USERNAME"], variables["CASSANDRA_PASSWORD"]
        options = {"auth_provider": PlainTextAuthProvider(*login)}
        if "SSL_CERTFILE" in variables:
            options["ssl_context"] = ssl.create_default_context(cafile=variables["SSL_CERTFILE"])
            options["ssl_options"] = {"server_hostname": variables["CASSANDRA_CONTACT_POINTS"]}
        cluster = Cluster(
            [variables["CASSANDRA_CONTACT_POINTS"]],
            port=int(variables["CASSANDRA_PORT"]),
            reconnection_policy=ConstantReconnectionPolicy(RECONNECT_S, max_attempts=None),
            **options,
        )
        try:
            session = cluster.connect()
            for statement in SCHEMA:
                session.execute(statement)
            for text in (READ, CREATE, REPLACE):
                self._prepared[text] = session.prepare(text)
                self._prepared[text].consistency_level = ConsistencyLevel.QUORUM
        except DRIVER_ERRORS as error:
            cluster.shutdown()
            raise TenfoldError(Code.UNREACHABLE, repr(error)) from None
        self._session = session

    def _execute_blocking(self, text: str, values: tuple[object, ...], deadline_s: float) -> Any:
        """Run the prepared statement `text` with `values`, and return its first row, or None. Connect on first use.

        `deadline_s` is the timeout of the statement in seconds. Raises TenfoldError: UNREACHABLE, a definite error, if
        connecting failed or every host that was tried refused the statement, and otherwise UNAVAILABLE, which leaves
        the outcome unknown.
        """
        with self._connecting:
            if self._session is None:
                self._connect()
        try:
            return self._session.execute(self._prepared[text], values, timeout=deadline_s).one()
        except DRIVER_ERRORS as error:
            causes = error.errors.values() if isinstance(error, NoHostAvailable) else [error]
            was_refused = all(isinstance(cause, Unavailable | OverloadedErrorMessage) for cause in causes)
            raise TenfoldError(Code.UNREACHABLE if was_refused else Code.UNAVAILABLE, repr(error)) from None

    async def _execute(self, text: str, *values: object, deadline_s: float) -> Any:
        """Run `_execute_blocking` on a thread, and return the statement's first row or None. Raises TenfoldError."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, self._execute_blocking, text, values, deadline_s)

    async def get(self, key: str, *, deadline_s: float) -> KvValue | None:
        row = await self._execute(READ, _partition_key(key), deadline_s=deadline_s)
        return None if row is None else KvValue(row.value.encode(), row.version)

    async def compare_and_set(self, key: str, value: str, *, version: int, deadline_s: float) -> int:
        """Write the value if the register has `version`, where 0 means missing, and return the new version.

        Otherwise, raise VERSION_MISMATCH with the current version as `found`.
        """
        name = _partition_key(key)
        if version:
            row = await self._execute(REPLACE, value, version + 1, name, version, deadline_s=deadline_s)
        else:
            row = await self._execute(CREATE, value, name, deadline_s=deadline_s)
        if not row.applied:  # The reply then has the current version, unless the row does not exist.
            raise TenfoldError(Code.VERSION_MISMATCH, found=getattr(row, "version", 0))
        return version + 1

    async def put(self, key: str, value: str, *, deadline_s: float) -> int:
        """Write the value whatever the current version is, and return the new version.

        This repeats a compare-and-set, starting with version 0. Each mismatch reports the version for the next attempt.
        `deadline_s` applies to each attempt.
        """
        version = 0
        while True:
            try:
                return await self.compare_and_set(key, value, version=version, deadline_s=deadline_s)
            except TenfoldError as error:
                if error.code is not Code.VERSION_MISMATCH:
                    raise
                version = int(str(error.details["found"]))


def _partition_key(key: str) -> str:
    """Return the key as a hash tag, which puts the row on the shard that the register workload chose."""
    return "{" + key + "}"
