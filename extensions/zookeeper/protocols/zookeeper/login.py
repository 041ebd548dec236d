"""Authenticates a ZooKeeper client.

A client is *admitted* from the start if the cluster has no secret, or if it is the cluster's own operating-system user
on loopback. Any other must first send Tenfold's `USER:SECRET` with the scheme `digest`. An admitted client may add
further `digest` identities for ACLs.

A revoked credential leaves no record, so it is recognised by the form of its secret. If it passed for such an identity,
a client of the cluster's own user would get the owner's rights by reconnecting.
"""

import re
from base64 import b64encode
from hashlib import sha1

from tenfold.client.access import SECRET_BYTES
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import is_credential_name
from tenfold.cluster.errors import Unauthenticated
from tenfold.cluster.protocols import USER, ProtocolSettings
from tenfold.extensions.zookeeper.engine.model import Error, ZooKeeperError
from tenfold.node.access.table import CredentialTable
from tenfold.proto.gen.zookeeper_pb2 import ZkCaller

IDENTITIES_MAX = 16
USER_CHARACTERS_MAX = 256
ISSUED_SECRET = re.compile(f"[0-9a-f]{{{2 * SECRET_BYTES}}}")


class Login:
    """Who the client of one connection is. `credential` is None for the cluster's owner."""

    def __init__(self, settings: ProtocolSettings, credentials: CredentialTable, *, is_own_user: bool) -> None:
        self._settings = settings
        self._credentials = credentials
        self.is_admitted = is_own_user or not settings.secret
        self._is_owner_without_login = is_own_user and bool(settings.secret)
        self.credential: Credential | None = None

    @property
    def revocable(self) -> Credential | None:
        """The credential whose revocation must end the connection, or None if the client has needed no secret."""
        return None if self._is_owner_without_login else self.credential or self._credentials.cluster_secret

    async def add(self, scheme: str, auth: str, caller: ZkCaller) -> None:
        """Add an identity to `caller`. Raises AuthFailed, or Unavailable if the credentials cannot be read."""
        if scheme == "ip":  # Every connection has this identity.
            return
        if scheme != "digest":
            raise ZooKeeperError(Error.AUTH_FAILED, "only the schemes digest and ip are supported")
        user, _, secret = auth.partition(":")
        digest = f"{user}:{b64encode(sha1(auth.encode()).digest()).decode()}"
        if digest in caller.digests:
            return
        if len(caller.digests) == IDENTITIES_MAX or len(user) > USER_CHARACTERS_MAX:
            limits = f"at most {IDENTITIES_MAX} identities, with names of {USER_CHARACTERS_MAX} characters"
            raise ZooKeeperError(Error.AUTH_FAILED, limits)
        if self._settings.secret and (user == USER or await self._credentials.find(user)):
            try:
                self.credential = await self._credentials.log_in(user, secret, self._settings.secret)
            except Unauthenticated:
                raise ZooKeeperError(Error.AUTH_FAILED, "wrong secret") from None
            self.is_admitted = True
            self._is_owner_without_login = False
        elif self._is_owner_without_login and is_credential_name(user) and ISSUED_SECRET.fullmatch(secret):
            advice = f"for an ACL identity, choose a password that is not {len(secret)} hexadecimal digits"
            raise ZooKeeperError(Error.AUTH_FAILED, f"the credential {user!r} is revoked or unknown; {advice}")
        caller.digests.append(digest)
