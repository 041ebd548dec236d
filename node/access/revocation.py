"""Ends a connection when the credential that it has logged in with is revoked or rotated."""

from collections.abc import Callable

from tenfold.cluster.access.credential import Credential


class RevocationWatch:
    """Calls `disconnect` when the credential that it follows is no longer valid."""

    def __init__(self, disconnect: Callable[[], None]) -> None:
        self._disconnect = disconnect
        self._remove_listener: Callable[[], object] | None = None

    def follow(self, credential: Credential | None) -> None:
        """Replace the credential. Pass None after a logout, and when the connection ends.

        For a login as the cluster's owner, pass `CredentialTable.cluster_secret`.
        """
        if self._remove_listener is not None:
            self._remove_listener()
        self._remove_listener = None if credential is None else credential.add_listener(self._disconnect)
