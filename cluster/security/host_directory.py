"""The files in the directory of `tenfold serve`, which holds one node of a cluster on several hosts.

DIR/lock                     flock: held while the node runs
DIR/enrollment               a random id of this host's request to join, until the cluster has answered
DIR/master-keys              the keys for encrypted objects, with a twin (cluster/local/master_keys.py)
DIR/.tenfold-recovered       the new node of `tenfold recover`, until it has taken the old one's place
DIR/before-recovery          the old node of each recovery, in the folders 1, 2, ...
DIR/<node>/                  the node's directory, as in a local cluster (cluster/local/layout.py)
DIR/<node>/trust/ca.pem      the certificate of the cluster's CA, for clients
DIR/<node>/trust/ca.key      its key, with which the node renews its own certificate
DIR/<node>/trust/secrets     the join token's secret and the cluster's secret
DIR/<node>/trust/founding    on the first host: the cluster's settings and the hosts that it starts with
"""

import fcntl
import os
from pathlib import Path
from shlex import quote
from zlib import crc32

import msgspec

from tenfold.cluster.errors import invalid
from tenfold.cluster.local.durable_files import make_directory, replace_file
from tenfold.cluster.security.certificates import KeyPair, load_authority
from tenfold.cluster.security.token import Token, hash_certificate

FORMAT = 1
TRUST_DIRECTORY = "trust"
NODE_FILE = "node.json"


class Secrets(msgspec.Struct):
    """The two secrets that can be rotated. Each rotation increments `version`."""

    version: int
    token_secret: str
    secret: str
    """The password of all protocols. If it is empty, they ask for none."""
    format: int = FORMAT

    def __repr__(self) -> str:
        return f"Secrets(version={self.version})"


class _StoredChecksum(msgspec.Struct):
    """A further field of the secrets file, which 0.7.0 and earlier did not write."""

    crc: int | None = None


def _checksum(secrets: Secrets) -> int:
    return crc32(msgspec.json.encode([secrets.version, secrets.token_secret, secrets.secret]))


class TrustFiles:
    """The folder `trust` in a node's directory. Reading raises InvalidArgument if a file is missing or invalid."""

    def __init__(self, node_directory: Path) -> None:
        self.root = node_directory / TRUST_DIRECTORY
        self.ca_path = self.root / "ca.pem"
        self.key_path = self.root / "ca.key"
        self.secrets_path = self.root / "secrets"
        self.founding_path = self.root / "founding"

    def create(self, authority: KeyPair, secrets: Secrets) -> None:
        """Write the files. The secrets come last, so their file marks a complete folder."""
        make_directory(self.root.parent, 0o700)
        make_directory(self.root, 0o700)
        replace_file(self.ca_path, authority.certificate)
        replace_file(self.key_path, authority.key)
        self.write_secrets(secrets)

    def read_authority(self) -> KeyPair:
        return load_authority(self.ca_path, self.key_path)

    def read_secrets(self) -> Secrets:
        """Read the secrets file. Raises InvalidArgument if it is unreadable, invalid or in a newer format."""
        content = _read(self.secrets_path)
        try:
            secrets = msgspec.json.decode(content, type=Secrets)
            checksum = msgspec.json.decode(content, type=_StoredChecksum).crc
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise invalid("dir", f"{self.secrets_path}: {error}") from None
        if secrets.format > FORMAT:
            raise invalid("dir", f"{self.secrets_path} has format {secrets.format}, newer than this program's {FORMAT}")
        if checksum not in (None, _checksum(secrets)):
            raise invalid("dir", f"{self.secrets_path} is damaged; copy it from another host")
        return secrets

    def write_secrets(self, secrets: Secrets) -> None:
        fields = msgspec.structs.asdict(secrets) | {"crc": _checksum(secrets)}
        replace_file(self.secrets_path, msgspec.json.encode(fields))

    def token(self) -> Token:
        """Return the join token in its full form."""
        return Token(self.read_secrets().token_secret, ca_hash=hash_certificate(_read(self.ca_path)))


class _NodeAddress(msgspec.Struct):
    """The part of node.json that says where the node is."""

    address: str


class HostDirectory:
    """The directory of one host."""

    def __init__(self, directory: str | Path) -> None:
        self.root = Path(directory).expanduser().resolve()
        self.lock_path = self.root / "lock"
        self.enrollment_path = self.root / "enrollment"
        self.pending_path = self.root / ".tenfold-recovered"

    def try_lock(self) -> int | None:
        """Lock the directory until the returned descriptor is closed, or return None if it is locked."""
        descriptor = os.open(self.lock_path, os.O_CREAT | os.O_RDWR, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(descriptor)
            return None
        return descriptor

    def find_node_directory(self) -> Path | None:
        """Return the node's directory, or None if this host has neither founded nor joined a cluster.

        Raises InvalidArgument if there are several, or if a recovery has yet to put its node in place.
        """
        if os.path.exists(self.pending_path):
            recover_command = f"tenfold recover --yes --dir {quote(str(self.root))}"
            raise invalid("dir", f"a recovery was interrupted; `{recover_command}` completes it")
        candidates = sorted(path.parents[1] for path in self.root.glob(f"*/{TRUST_DIRECTORY}/secrets"))
        if len(candidates) > 1:
            raise invalid("dir", f"{self.root} contains several nodes; give each node a directory of its own")
        return candidates[0] if candidates else None

    def exists(self) -> bool:
        """Return whether `tenfold serve` has set this directory up."""
        return self.find_node_directory() is not None

    @property
    def node_directory(self) -> Path:
        """The node's directory. Raises InvalidArgument if there is none."""
        directory = self.find_node_directory()
        if directory is None:
            serve_command = f"tenfold serve --dir {quote(str(self.root))}"
            raise invalid("dir", f"{self.root} contains no node; `{serve_command}` creates one")
        return directory

    def token(self) -> Token:
        """Return the join token, which also logs a client in as the cluster's owner."""
        return TrustFiles(self.node_directory).token()

    def address(self) -> str:
        """Return the node's advertised address. Raises InvalidArgument while the cluster waits for its first hosts.

        Raises ALREADY_EXISTS if the address would lead to a copy of this directory.
        """
        from tenfold.cluster.local.copies import check_host_is_no_copy  # Most commands need not import it.

        check_host_is_no_copy(self.node_directory)
        path = self.node_directory / NODE_FILE
        if not path.exists():
            raise invalid("dir", f"the cluster of {self.root} has not started yet; it waits for more hosts to join")
        try:
            return msgspec.json.decode(_read(path), type=_NodeAddress).address
        except msgspec.DecodeError as error:
            raise invalid("dir", f"{path}: {error}") from None


def _read(path: Path) -> bytes:
    """Return the file's content. Raises InvalidArgument if it cannot be read."""
    try:
        return path.read_bytes()
    except OSError as error:
        raise invalid("dir", f"{path}: {error.strerror}") from None
