"""The rights on keys. Some services keep their settings in the key-value store, and a grant on `kv` excludes those."""

from __future__ import annotations

import re

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right
from tenfold.cluster.errors import PermissionDenied

EDGE = b"{edge}/"
"""The configuration of the edge, Tenfold's HTTP gateway."""
EDGE_PURGES = b"{edge}/purge/"
"""Orders to remove responses from the edge's HTTP cache."""
EDGE_NODES = b"{edge}/node/"
"""The address of each node's edge."""
EDGE_PORTS = b"{edge}/port/"
"""The ports on which the edge forwards plain TCP."""
CACHE_SETTINGS = b"{cache}/"
SEARCH_ATTACHMENTS = b"{search}/"
"""By index name, the state of syncing a search index with its source: a table, a topic or a key prefix."""
RUNTIME_PREFIXES = (EDGE_NODES, EDGE_PURGES, b"edge-limit/", b"{postgres}/", b"{search-cursors}/")
"""The prefixes of the keys that services write for their own operation. They are neither data nor a user's settings."""
SERVER_SETTINGS_PREFIXES = (CACHE_SETTINGS, b"{kafka}/")
"""The prefixes of the settings that a cluster can have and still count as empty."""
SYSTEM_PREFIXES = (EDGE, SEARCH_ATTACHMENTS, b"{search-templates}/", *SERVER_SETTINGS_PREFIXES, *RUNTIME_PREFIXES)
"""The prefixes of the keys in which other services keep their settings."""
STREAM_SNAPSHOT = re.compile(rb"\{([^{}]+)\}/tenfold-states/")
"""The keys that store state rebuilt from a topic's events (event sourcing). Group 1 is the topic's name."""


def require_key(credential: Credential, right: Right, key: bytes) -> None:
    """Raise PermissionDenied unless a credential has `right` on a key.

    A key in which another service keeps its settings needs a right on that service, or an administrator.
    """
    if snapshot := STREAM_SNAPSHOT.match(key):
        credential.require(right, "stream", snapshot[1])
    elif not key.startswith(SYSTEM_PREFIXES):
        credential.require(right, "kv", key)
    elif right is Right.READ:
        _require_system_read(credential, key)
    elif key.startswith(EDGE_PURGES):
        credential.require(Right.WRITE, "edge")
    elif key.startswith(EDGE) and not key.startswith((EDGE_NODES, EDGE_PORTS)):
        credential.require(Right.ADMIN, "edge")
    else:  # These settings connect one service to another, so they would give access to the other's data.
        credential.require_admin(f"writing the key {key.decode(errors='replace')}")


def _require_system_read(credential: Credential, key: bytes) -> None:
    """Raise PermissionDenied unless a credential may read `key`, in which another service keeps its settings."""
    if key.startswith((EDGE_NODES, EDGE_PURGES)):
        credential.require(Right.READ, "edge")
    elif key.startswith(EDGE):  # The configuration contains secrets and private keys.
        credential.require(Right.ADMIN, "edge")
    elif key.startswith(CACHE_SETTINGS):
        credential.require_some(Right.READ, "cache")
    elif key == SEARCH_ATTACHMENTS:  # The start of a scan, whose answer is filtered.
        credential.require_some(Right.READ, "search")
    elif key.startswith(SEARCH_ATTACHMENTS):
        credential.require(Right.READ, "search", key.removeprefix(SEARCH_ATTACHMENTS))
    else:
        credential.require_admin(f"reading the key {key.decode(errors='replace')}")


def can_read_key(credential: Credential, key: bytes) -> bool:
    """Return whether a credential may read a key."""
    try:
        require_key(credential, Right.READ, key)
    except PermissionDenied:
        return False
    return True


def require_range(credential: Credential, start: bytes, end: bytes) -> None:
    """Raise PermissionDenied unless one grant allows reading all keys from `start` up to `end`.

    An empty `end` means no limit. The range may still contain settings. The caller must leave out the keys for which
    `can_read_key` is false.
    """
    require_key(credential, Right.READ, common_prefix(start, end))


def common_prefix(start: bytes, end: bytes) -> bytes:
    """Return the longest prefix of all keys from `start` up to but excluding `end`.

    The result is empty if `end` is empty (no limit), or if that prefix consists only of 0xFF bytes.
    """
    # The prefix of a range that has keys can be longer than `end`: all keys from "a\xff" up to "b" start with "a\xff".
    length_max = len(start) if start < end else min(len(start), len(end))
    for length in range(length_max, 0, -1):
        stem = start[:length].rstrip(b"\xff")  # The byte 0xFF cannot be incremented.
        if not stem:
            continue
        first_key_after_prefix = stem[:-1] + bytes([stem[-1] + 1])
        if end <= first_key_after_prefix:
            return start[:length]
    return b""
