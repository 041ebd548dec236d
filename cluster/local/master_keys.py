"""The cluster's master keys, which encrypt the data keys of encrypted objects (envelope encryption, AES-GCM).

They are stored in `master-keys` in the cluster's directory, which may be a symbolic link to another disk. Each line has
a name and 32 bytes in hexadecimal. The last key is the newest and encrypts new data keys. A *ring* is the set of
master keys by name (see cluster/formats/key_ring.py).

A *twin* beside the file, or beside the link's target, is a second copy. The keys are those of all intact copies, and
whoever reads them rewrites a copy that is missing, damaged or older.

Releases up to 0.8.0 made a node whose directory is a link use a file beside the link's target instead. These *stray*
keys are *adopted*, that is, copied into the cluster's file. Their file is never changed, because clusters may share it.

Invariant: a key is removed only when no data key is encrypted with it or can still be.
"""

import errno
import fcntl
import os
import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import reduce
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats import key_ring
from tenfold.cluster.formats.key_ring import KEY_BYTES, DamagedKeys, Ring
from tenfold.cluster.local.durable_files import replace_file
from tenfold.cluster.local.layout import MASTER_KEYS, NODE_FILE, TWIN_SUFFIX

FORMAT = 1
NONCE_BYTES = 12

FileVersion = tuple[int, int] | None
"""A file's modification time and size, or None if it is missing."""


class DataKeyCipher:
    """Encrypts and decrypts data keys with a ring of master keys that is held in memory."""

    def __init__(self, ring: Ring) -> None:
        self._ring = ring

    def _load_keys(self) -> Ring:
        """Return the master keys by name. `MasterKeys` overrides this to read them from its file."""
        return self._ring

    @property
    def ring(self) -> Ring:
        """A copy of the master keys as they are now."""
        return dict(self._load_keys())

    @property
    def names(self) -> list[str]:
        """The names of the master keys, the newest last."""
        return [*self._load_keys()]

    def new(self) -> tuple[bytes, bytes, str]:
        """Generate a data key. Return it in plain and in encrypted form, and the name of the master key."""
        plain = secrets.token_bytes(KEY_BYTES)
        return plain, *self.seal(plain)

    def seal(self, plain: bytes) -> tuple[bytes, str]:
        """Encrypt a data key with the newest master key. Return the result and that key's name."""
        name, newest_key = list(self._load_keys().items())[-1]
        nonce = secrets.token_bytes(NONCE_BYTES)
        return nonce + AESGCM(newest_key).encrypt(nonce, plain, None), name

    def open(self, sealed: bytes, name: str) -> bytes:
        """Decrypt a data key. Raises CONDITION_FAILED if the master key `name` is missing or is the wrong key."""
        keys = self._load_keys()
        if name not in keys:
            raise TenfoldError(Code.CONDITION_FAILED, f"the master key {name} is not in {MASTER_KEYS}")
        try:
            return AESGCM(keys[name]).decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None)
        except InvalidTag:
            raise TenfoldError(
                Code.CONDITION_FAILED,
                f"the master key {name} is not the key that encrypted this data; restore {MASTER_KEYS}",
            ) from None


class MasterKeys(DataKeyCipher):
    """The master key file and its twin. All nodes of a local cluster share them, and each host has its own."""

    def __init__(self, path: Path) -> None:
        super().__init__({})
        self._path = path
        self._cached_versions: list[FileVersion] = []  # Those of the copies when they were read.

    def _copies(self) -> list[Path]:
        """Return the file, its twin, and for a link also the twin that the file had before it was moved."""
        path = self._path.resolve()
        copies = [path, _twin_of(path)]
        return [*copies, _twin_of(self._path)] if self._path.is_symlink() else copies

    def _exists(self) -> bool:
        """Return whether there is a copy or a link, even a damaged or dangling one."""
        return os.path.lexists(self._path) or _twin_of(self._path).exists()

    def _is_dangling(self) -> bool:
        """Return whether the file is a link that leads to no copy, for example on a disk that is not mounted yet."""
        return self._path.is_symlink() and not self._path.exists() and not _twin_of(self._path.resolve()).exists()

    def _load_keys(self) -> Ring:
        """Return the keys by name, rereading the file if it has changed. The first process to need a key creates it."""
        if not self._exists():
            self._update_file(lambda stored: stored or key_ring.new_key())
        versions = [*map(_version_of, self._copies())]
        if versions != self._cached_versions:
            try:
                self.sync_copies()
            except OSError:  # A full or read-only disk must not keep the keys from being used. The next use retries.
                versions = []
            self._ring = _read_copies(self._copies())
            self._cached_versions = versions
        return self._ring

    def sync_copies(self) -> None:
        """Rewrite a copy that is missing, damaged or older. This never generates a key. Raises DamagedKeys."""
        if self._exists():
            self._update_file(lambda stored: stored)

    def merge(self, ring: Ring) -> Ring:
        """Merge the keys of another host into the file, and return the result. This never generates a key.

        Generations that `ring` has dropped are removed from the file (see `key_ring.merge`).
        """
        stored = self._load_keys() if self._exists() else {}
        if key_ring.merge(stored, ring) == stored:
            return stored
        self._update_file(lambda stored: key_ring.merge(stored, ring))
        return self._load_keys()

    def repair(self, ring: Ring) -> None:
        """Replace a damaged file with the keys of other hosts."""
        self._update_file(lambda stored: key_ring.merge(stored, ring), replaces_damaged=True)

    def open(self, sealed: bytes, name: str) -> bytes:
        """Decrypt a data key. A missing file is not created for that, because a new key would decrypt nothing."""
        is_known = self._exists() and name in self._load_keys()
        if not is_known and name in (strays := self.read_strays()):
            self.adopt({name: strays[name]})
        if not self._exists():
            raise TenfoldError(Code.CONDITION_FAILED, f"{_display_path(self._path)} is missing; restore it or a backup")
        return super().open(sealed, name)

    def read_strays(self) -> Ring:
        """Return the stray keys of all nodes in the file's directory."""
        rings = map(read_keys_beside, sorted(self._path.parent.glob("*")))
        return {name: key for ring in rings for name, key in ring.items()}

    def read_with_strays(self) -> Ring:
        """Return the file's keys and the stray ones, without writing anything. A missing or damaged copy has none.

        Raises OSError if a copy is unreadable, or the file is a dangling link.
        """
        if self._is_dangling():
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(self._path))
        try:
            stored = _read_copies(self._copies())
        except DamagedKeys:
            stored = {}
        return _union(stored, self.read_strays())

    def adopt(self, strays: Ring) -> None:
        """Add stray keys to the file."""
        if strays:
            self._update_file(lambda stored: _union(stored, strays))

    def renew(self) -> None:
        """Start a key rotation by adding a master key.

        Keys of several generations mean that a rotation is unfinished. Nothing is added then, so that it can resume.
        """
        self._update_file(key_ring.begin_rotation)

    def remove(self, names: list[str]) -> None:
        """Remove the master keys with these names. No data key may be encrypted with them any more."""
        self._update_file(lambda stored: {name: key for name, key in stored.items() if name not in names})

    def _update_file(self, update: Callable[[Ring], Ring], *, replaces_damaged: bool = False) -> None:
        """Replace the ring of both copies with `update(ring)`, under a lock on the file's directory.

        Raises Unavailable if the file is a dangling symbolic link.
        """
        if self._is_dangling():
            raise TenfoldError(Code.UNAVAILABLE, f"{self._path.name} links to {self._path.resolve()}: no such file")
        directory = os.open(self._path.parent, os.O_RDONLY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            copies = self._copies()
            try:
                stored = _read_copies(copies)
            except DamagedKeys:
                if not replaces_damaged:
                    raise
                stored = {}
            content = "".join(f"{line}\n" for line in format_ring(update(stored))).encode()
            path, twin, *former_twins = copies
            replace_file(path, content)
            replace_file(twin, content)
            for former_twin in former_twins:  # The user has taken the keys off this disk.
                former_twin.unlink(missing_ok=True)
            self._cached_versions = []  # The new file may have the same size and, on a coarse clock, the same time.
        finally:
            os.close(directory)


def read_keys_beside(node_directory: Path) -> Ring:
    """Return the stray keys of a node. A file that is damaged or belongs to another user has none."""
    with suppress(OSError, ValueError):
        if node_directory.is_symlink() and (node_directory / NODE_FILE).exists():
            path = node_directory.resolve().with_name(MASTER_KEYS)
            if path.stat().st_uid == (node_directory / NODE_FILE).stat().st_uid:
                return parse_ring(path.read_bytes())
    return {}


def _union(stored: Ring, other: Ring) -> Ring:
    """Return both rings as one. The newest key of `stored` stays the newest, unless `other` has a later generation."""
    newest_generation = max(map(key_ring.generation_of, stored), default=0)
    missing = {name: key for name, key in other.items() if name not in stored}
    older = {name: key for name, key in missing.items() if key_ring.generation_of(name) <= newest_generation}
    return older | stored | missing


def _display_path(path: Path) -> Path:
    return path.parent.resolve() / path.name


def _twin_of(path: Path) -> Path:
    return path.with_name(path.name + TWIN_SUFFIX)


def _version_of(path: Path) -> FileVersion:
    try:
        status = path.stat()
    except FileNotFoundError:
        return None
    return status.st_mtime_ns, status.st_size


def _read_copies(copies: list[Path]) -> Ring:
    """Return the keys of all intact copies, or none if there is no copy.

    Raises DamagedKeys if all that exist are damaged, or if they differ in a key that has no checksum.
    """
    rings: dict[Path, Ring] = {}
    damaged = []
    for path in copies:
        try:
            rings[path] = parse_ring(path.read_bytes())
        except FileNotFoundError:
            continue
        except ValueError:
            damaged.append(path)
    if damaged and not rings:
        raise DamagedKeys(Code.CONDITION_FAILED, f"{damaged[0]} is damaged; restore that file or a backup")
    keys: Ring = reduce(_union, rings.values(), {})
    if disputed := [name for ring in rings.values() for name, key in ring.items() if key != keys[name]]:
        problem = f"{' and '.join(map(str, rings))} differ in the key {disputed[0]}"
        raise DamagedKeys(Code.CONDITION_FAILED, f"{problem}; move one away, and check that objects can be read")
    return keys


def parse_ring(content: bytes) -> Ring:
    """Return the keys in the content of a master key file. Raises ValueError if it is empty or damaged."""
    lines = filter(str.strip, content.decode("utf-8-sig").splitlines())
    ring = {name: bytes.fromhex(key) for name, key in map(str.split, lines)}
    if not ring or not all(key_ring.is_intact(name, key) for name, key in ring.items()):
        raise ValueError("the master keys are damaged")
    return ring


def format_ring(ring: Ring) -> list[str]:
    """Return the lines of a master key file."""
    return [f"{name} {key.hex()}" for name, key in ring.items()]
