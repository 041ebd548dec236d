"""Keeps this node's copy of the named credentials current.

A named credential is a user name with a secret and limited rights. The cluster stores all of them in one shard (see
store.py), and each node caches them in a `CredentialTable`.

A client that changes a credential calls the RPC `Access.Refresh` on every node that it can reach. A node that has
credentials in use also polls, in case it has missed that call. If it cannot read them for `STALE_AFTER_S`, it treats
them all as revoked.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING

import structlog

from tenfold.cluster import extensions
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.extensions import Part
from tenfold.cluster.security.token import hash_certificate
from tenfold.node.access.named import CredentialChecker
from tenfold.node.access.table import CredentialTable
from tenfold.node.engines.background import BackgroundTasks
from tenfold.proto.gen.access_pb2 import RefreshAccessReply, RefreshAccessRequest

if TYPE_CHECKING:
    from tenfold.node.engines.host import EngineHost

POLL_S = 2.0
STALE_AFTER_S = 30.0
"""Long enough for any failover, so that clients keep their connections through one."""

log = structlog.get_logger("access")


class AccessTasks(BackgroundTasks):
    """Connects the node's `CredentialTable` to the store, and offers the `Access` service."""

    def __init__(self) -> None:
        self.handlers = [("Access", self)]
        self._table = CredentialTable()  # An empty stand-in for a `refresh` that arrives before `run`.
        self._ca_hash = ""
        self._resource_readers = extensions.load_each(Part.ENGINE, "resource_ids")

    async def run(self, host: EngineHost) -> None:
        """Connect the node's access checks to the stored credentials, and then keep those current until cancelled."""
        self._table = host.node.access
        self._table.read = partial(_read_credentials, host)
        for service, module in self._resource_readers.items():
            host.node.native_guard.names[service].read = partial(module.read_ids_and_names, host)
        security = host.security
        security.named_credentials = CredentialChecker(self._table)
        self._table.on_revoked = security.recheck_streams
        security.on_secret_changed.append(self._table.end_owner_logins)
        if security.certificate is not None and not security.is_local_cluster:
            self._ca_hash = hash_certificate(security.certificate.authority.certificate)
        await poll_credentials(self._table)

    async def refresh(self, request: RefreshAccessRequest, context: object) -> RefreshAccessReply:
        """Load the credentials, unless this node has none in memory and will load them on first use.

        The reply has the hash of the cluster's certificate authority, which is empty in a local cluster.
        """
        if self._table.is_loaded:
            await self._table.refresh()
        return RefreshAccessReply(ca_hash=self._ca_hash)


async def poll_credentials(table: CredentialTable) -> None:
    """Poll while the table has entries, and empty it if they become too old. Runs until it is cancelled."""
    while True:
        await table.in_use.wait()
        try:
            async with asyncio.timeout(STALE_AFTER_S):
                await _refresh_until_success(table)
        except TimeoutError:
            log.warning("refusing all named credentials until they can be read again")
            table.replace(())


async def _refresh_until_success(table: CredentialTable) -> None:
    """Retry the refresh, with a pause before each attempt, until one succeeds."""
    while True:
        await asyncio.sleep(POLL_S)
        try:
            return await table.refresh()
        except TenfoldError as error:
            log.info("credentials not refreshed", error=error.message)


async def _read_credentials(host: EngineHost) -> list[Credential]:
    """Read all credentials, with their secrets, from the cluster."""
    client = await host.client()
    return [
        Credential(stored.name, stored.secret, map(parse_grant, stored.grants), stored.session_key)
        for stored in await client.access.read_stored()
    ]


TASKS_CLASS = AccessTasks
