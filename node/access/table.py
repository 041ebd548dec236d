"""A node's copy of the named credentials.

A named credential is a user name with a secret and limited rights, which is created with `tenfold access`. The
cluster's *owner*, in contrast, logs in with the cluster's own secret and may do everything.

The copy is loaded when a client first presents a name, so a cluster without credentials never reads it. The `access`
engine then keeps it current (see node/engines/access/background.py).

Invariant: when a credential is removed or changed, `revoke` is called on its old `Credential` object, which ends the
connections that use it. A rotation of the cluster's secret does the same to `cluster_secret`.
"""

import asyncio
import hmac
from collections.abc import Awaitable, Callable, Iterable

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import is_credential_name
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.protocols import USER
from tenfold.cluster.security.identity import Identity

LOAD_TIMEOUT_S = 10.0
OWNER_NAMES = (USER, "default")
"""The user names under which the owner logs in. "default" is the name of the default user in Redis."""

ReadCredentials = Callable[[], Awaitable[Iterable[Credential]]]


async def _no_credentials() -> Iterable[Credential]:
    return ()


class CredentialTable:
    """The credentials by name. `read` must be a linearizable read of all of them."""

    def __init__(self, read: ReadCredentials = _no_credentials) -> None:
        self.read = read
        self.on_revoked: Callable[[], None] = lambda: None
        """Called once after each update of the table that has revoked any credential."""
        self.in_use = asyncio.Event()
        """Set while the table has entries, which must then be kept current."""
        self.cluster_secret = Credential(USER, "", ())
        """Stands for the current secret of the owner, so that a connection can follow it. It grants nothing."""
        self._credentials: dict[str, Credential] = {}
        self._lock = asyncio.Lock()
        self._reads_begun = 0
        self._last_read_completed = 0  # Reads are numbered from 1, in the order in which they begin.

    @property
    def is_loaded(self) -> bool:
        """Whether the table has entries or a read is in progress.

        Only then can a change of the stored credentials make this copy outdated.
        """
        return bool(self._credentials) or self._lock.locked()

    def cached(self, name: str) -> Credential | None:
        """Return a credential if this node's copy has it."""
        return self._credentials.get(name)

    def restricting(self, identity: Identity | None) -> Credential | None:
        """Return the credential that limits a caller of the node's gRPC port, or None if the caller may do everything.

        `identity` says how the caller has authenticated. A call without one is not restricted.

        Raises Unauthenticated if the credential has been revoked since the caller was admitted.
        """
        if identity is None or identity.is_admin:
            return None
        credential = self._credentials.get(identity.name)
        if credential is None:
            raise TenfoldError(Code.UNAUTHENTICATED, f"the credential {identity.name!r} is no longer valid")
        return None if credential.is_admin else credential

    def may_be_uncached(self, name: str) -> bool:
        """Return whether there may be a credential `name` that this node's copy lacks."""
        return name not in self._credentials and is_credential_name(name)

    async def find(self, name: str) -> Credential | None:
        """Return the credential `name`, or None if there is none.

        A valid name that this node's copy lacks makes it reload the table, which raises Unavailable if the cluster does
        not answer.
        """
        if self.may_be_uncached(name):
            await self.refresh()
        return self._credentials.get(name)

    async def authenticate(self, name: str, secret: str) -> Credential | None:
        """Return the credential `name` if `secret` is its secret, and otherwise None. Raises Unavailable."""
        credential = await self.find(name)
        if credential is None or not secrets_match(credential.secret, secret):
            return None
        return credential

    async def log_in(self, user: str, secret: str, owner_secret: str) -> Credential | None:
        """Return the credential with this name and secret, or None if the caller counts as the cluster's owner.

        An empty `owner_secret` means that authentication is off, so every caller counts as the owner. Raises
        Unauthenticated for a wrong name or secret, and Unavailable.
        """
        if not owner_secret or (user in OWNER_NAMES and secrets_match(owner_secret, secret)):
            return None
        credential = await self.authenticate(user, secret)
        if credential is None:
            raise TenfoldError(Code.UNAUTHENTICATED)
        return credential

    def end_owner_logins(self) -> None:
        """End the connections that have logged in with the cluster's secret. Call this once it has been rotated."""
        rotated, self.cluster_secret = self.cluster_secret, Credential(USER, "", ())
        rotated.revoke()

    async def refresh(self) -> None:
        """Load all changes that were made before this call. Concurrent calls share a read. Raises Unavailable."""
        reads_before = self._reads_begun
        try:
            async with asyncio.timeout(LOAD_TIMEOUT_S), self._lock:
                # A read that began after this call, and has completed, has loaded all that is needed.
                later_read_completed = self._last_read_completed > reads_before
                if not later_read_completed:
                    self._reads_begun += 1
                    self.replace(await self.read())
                    self._last_read_completed = self._reads_begun
        except (TenfoldError, TimeoutError) as error:
            reason = str(error) or "timed out"
            raise TenfoldError(Code.UNAVAILABLE, f"the credentials cannot be read: {reason}") from None

    def replace(self, credentials: Iterable[Credential]) -> None:
        """Make `credentials` the table's content. Unchanged ones keep their objects, and the others are revoked."""
        outdated = self._credentials  # The loop takes out the unchanged ones, which leaves those to revoke.
        self._credentials = {}
        for credential in credentials:
            known = outdated.get(credential.name)
            if known is not None and (known.secret, known.grants) == (credential.secret, credential.grants):
                self._credentials[credential.name] = known
                del outdated[credential.name]
            else:
                self._credentials[credential.name] = credential
        if self._credentials:
            self.in_use.set()
        else:
            self.in_use.clear()
        for credential in outdated.values():
            credential.revoke()
        if outdated:
            self.on_revoked()


def secrets_match(expected: str, received: str) -> bool:
    """Return whether two secrets are equal, comparing them in constant time."""
    return hmac.compare_digest(expected.encode(), received.encode(errors="replace"))
