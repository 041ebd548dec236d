"""How a channel secures its connection, and who it says that it is."""

from dataclasses import dataclass
from typing import NamedTuple

from tenfold.cluster.security.addresses import is_loopback_address
from tenfold.cluster.security.certificates import KeyPair
from tenfold.cluster.security.token import Token

AUTHORIZATION_KEY = "authorization"
BEARER = "Bearer "


@dataclass(slots=True)
class Tls:
    """The settings of a TLS connection. A node replaces `key_pair` when it renews its certificate."""

    ca_pem: bytes
    server_name: str
    key_pair: KeyPair | None = None


class Credentials(NamedTuple):
    """The settings of a channel. The default is plaintext without a token, which suits the owner of a local cluster.

    `unix_socket` lets streams use the Unix socket of a node on this host. That logs in as the operating-system user, so
    it is ignored if there is a token. `proxy` has the addresses through which a TLS channel opens a tunnel to its
    address (see tunnel.py), and is empty for a direct connection.
    """

    tls: Tls | None = None
    token: Token | None = None
    unix_socket: bool = True
    proxy: tuple[str, ...] = ()

    def may_use_unix_socket(self, address: str) -> bool:
        """Return whether to try the Unix socket of the node at `address`.

        A plaintext channel tries it only for a loopback address. With TLS, `unix_socket` is set only on a node's
        channel to itself, whose address need not be loopback.
        """
        return self.unix_socket and self.token is None and (self.tls is not None or is_loopback_address(address))

    def metadata(self) -> tuple[tuple[str, str], ...] | None:
        """Return the metadata of each gRPC call: the bearer token, or None if there is no token."""
        return None if self.token is None else ((AUTHORIZATION_KEY, f"{BEARER}{self.token}"),)


LOCAL_USER = Credentials()
