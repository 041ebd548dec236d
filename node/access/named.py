"""Connects the table of credentials to the authentication of the node port (see node/security)."""

from __future__ import annotations

from tenfold.cluster.access.grants import Right
from tenfold.node.access.table import CredentialTable


class NamedCallers:
    """The `NamedCredentials` of `NodeSecurity`."""

    def __init__(self, table: CredentialTable) -> None:
        self._table = table

    async def verify(self, name: str, secret: str) -> bool:
        return await self._table.authenticate(name, secret) is not None

    def is_admin(self, name: str) -> bool:
        credential = self._table.cached(name)
        return credential is not None and credential.is_admin

    def has_some(self, name: str, right: Right, service: str) -> bool:
        credential = self._table.cached(name)
        return credential is not None and bool(credential.prefixes(right, service))
