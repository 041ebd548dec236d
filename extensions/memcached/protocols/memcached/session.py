"""Authenticates the client of a Memcached connection, and checks its rights.

A client is *admitted* once it may send commands. That is so from the start if the cluster has no secret, or if the
client is the cluster's own operating-system user on loopback. Any other client logs in as it would to `memcached
--auth-file`: its first request is a `set` whose value is `USER SECRET`.

An admitted client is the cluster's owner, who has all rights, unless it has logged in with a named credential.
"""

from collections.abc import Callable

import structlog

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import SERVICE_OF_PROTOCOL, Right
from tenfold.cluster.errors import PermissionDenied, TenfoldError, Unauthenticated
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.memcached.protocols.memcached.errors import (
    FatalError,
    MemcachedError,
    client_error,
    server_error,
)
from tenfold.extensions.memcached.protocols.memcached.parser import Request
from tenfold.node.access.revocation import RevocationWatch
from tenfold.node.faults.hook import RequestHook

LOGIN_KEY = b"auth"
"""The key that an already admitted client must use to log in. It distinguishes the login from an ordinary `set`."""
COMMANDS_WITHOUT_DATA = ("version", "verbosity", "quit")
UNAUTHENTICATED = client_error("unauthenticated; first set the key `auth` to `USER SECRET`, or use `tenfold proxy`")
LOGIN_FAILED = client_error("authentication failure")
LOGIN_FAILED_WHILE_ADMITTED = client_error(
    "authentication failure; a first `set` of the key `auth` to two words is a login, so store items under another key"
)

log = structlog.get_logger("memcached")


def _value_of(request: Request) -> bytes:
    """Return the value of a `set`, which follows its flags and its exptime."""
    return request.arguments[2]


class Session:
    """The authentication of one connection. `disconnect` is called when its credential is revoked."""

    def __init__(
        self, settings: ProtocolSettings, hook: RequestHook, disconnect: Callable[[], None], *, is_own_user: bool
    ) -> None:
        self._settings = settings
        self._hook = hook
        self._revocation = RevocationWatch(disconnect)
        self._is_admitted = is_own_user or not settings.secret
        self._credential: Credential | None = None
        """None for the cluster's owner."""
        self._may_log_in = True
        """True until the client has been admitted and has sent anything but a login."""
        self.is_unrestricted = False
        """Whether every further request is allowed and none is a login, so that the checks can be skipped."""

    def is_login(self, request: Request) -> bool:
        """Return whether a request is a login and not an ordinary `set`.

        Until the client is admitted, any `set` within the size limit is one. For an admitted client that has sent
        only logins so far, it is a `set` of `LOGIN_KEY` to two words.
        """
        if not self._may_log_in or request.name != "set" or request.is_too_large:
            return False
        if not self._is_admitted:
            return True
        return request.keys[0] == LOGIN_KEY and _value_of(request).count(b" ") == 1

    async def log_in(self, request: Request) -> None:
        """Check the user and the secret in a login. Raises FatalError if they are wrong or cannot be checked.

        The error is sent even after `noreply`, because the client's next command fails for this reason.
        """
        user, separator, secret = _value_of(request).decode(errors="replace").partition(" ")
        if not separator:
            raise FatalError(UNAUTHENTICATED)
        try:
            credential = await self._hook.credentials.log_in(user, secret, self._settings.secret)
        except Unauthenticated:
            raise FatalError(LOGIN_FAILED_WHILE_ADMITTED if self._is_admitted else LOGIN_FAILED) from None
        except TenfoldError as failure:
            raise FatalError(server_error(failure.message)) from None
        self._is_admitted = True
        self._credential = credential
        self._revocation.follow(credential or self._hook.credentials.cluster_secret)

    def authorize(self, request: Request) -> None:
        """Raise MemcachedError unless the client may send a request, which is not a login.

        Once an admitted client has sent such a request, it can no longer log in. If it is the cluster's owner,
        `is_unrestricted` is set.
        """
        # After `noreply`, an error would be taken for the next command's reply, and silence for success.
        error_type = FatalError if request.noreply else MemcachedError
        if not self._is_admitted:
            if request.noreply:
                log.warning("dropped a noreply command: its client has not logged in, or has left before it was known")
            raise error_type(UNAUTHENTICATED)
        self._may_log_in = False
        self.is_unrestricted = self._credential is None
        if self._credential is None or request.name in COMMANDS_WITHOUT_DATA:
            return
        try:
            if request.name == "stats" and b"reset" in request.arguments:
                self._credential.require(Right.ADMIN, SERVICE_OF_PROTOCOL["memcached"])
            self._hook.authorize(self._credential, request.name, request.keys)
        except PermissionDenied as refusal:
            raise error_type(client_error(refusal.message)) from None

    def close(self) -> None:
        """Stop watching the credential."""
        self._revocation.follow(None)
