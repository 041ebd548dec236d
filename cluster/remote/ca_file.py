"""Stores a cluster's CA certificate in a file, because third-party clients take a path and not the certificate."""

from __future__ import annotations

import hashlib
import os
import tempfile
from contextlib import suppress
from pathlib import Path

from tenfold.cluster.errors import Code, TenfoldError

NAME_DIGITS = 16


def store_ca_certificate(pem: bytes) -> Path:
    """Return a file in the user's cache directory that contains `pem`. Its name depends only on the content.

    A user without a writable home gets a folder in the temporary directory. Raises Unavailable if that fails too.
    """
    name = f"ca-{hashlib.sha256(pem).hexdigest()[:NAME_DIGITS]}.pem"
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "tenfold").absolute()
    for folder in (cache, Path(tempfile.gettempdir(), f"tenfold-certificates-{os.geteuid()}")):
        with suppress(OSError):
            return _write_once(folder / name, pem)
    raise TenfoldError(Code.UNAVAILABLE, f"cannot store the CA certificate in {cache}; set XDG_CACHE_HOME")


def _write_once(path: Path, content: bytes) -> Path:
    """Write a file unless it has this content. Raises OSError, also if another user could replace the file."""
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    if path.parent.lstat().st_uid != os.geteuid():
        raise PermissionError(f"{path.parent} belongs to another user")
    if not path.exists() or path.read_bytes() != content:
        with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as temporary:
            temporary.write(content)
        os.replace(temporary.name, path)
    return path
