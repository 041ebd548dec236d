"""Log what a Python process uses that two runs of a program could share: files that it changes, ports and servers.

The events come from the audit hook of `load_log.py`, and the records go into the same log.
explore/command/shared_state.py reads them, to decide whether plans may run side by side. The folders that each run has
for itself are left out.
"""

from __future__ import annotations

import os
import sys

from .run_variables import IMPORT_LOG_VARIABLE

TYPE_CHECKING = False  # Every Python process imports this module first, and need not wait for `typing`.
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

CHANGED = "changed"
"""A path that the process has written, created, removed or locked, or the path of a Unix socket that it has used."""
TEMPORARY = "temporary"
"""A path with a random name that `tempfile` has made. No other run knows it."""
BOUND = "bound"
"""A port, or an abstract Unix socket, that the process has chosen itself. `$PORT` and port 0 do not count."""
CONNECTED = "connected"
"""The host and the port of a connection."""
CONNECTED_ABSTRACT = "connected abstract"
"""The name of an abstract Unix socket, with `@` for each zero byte as in /proc/net/unix."""
SENT = "sent"
"""The host and the port of a datagram."""

CHANGING_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
OWN_DEVICES = ("/dev/null/", "/dev/tty/", "/dev/stdout/", "/dev/stderr/", "/dev/fd/", "/proc/self/")
TEMPFILE_MODULE = os.path.join(os.path.dirname(os.__file__), "tempfile.py")
NO_DESCRIPTOR = -1
SOCK_STREAM = 1


class UseLog:
    """Has `handlers` for audit events, which call `write` with a record. Paths in `own_prefixes` are the run's own."""

    def __init__(self, write: Callable[..., None], own_prefixes: Sequence[str]) -> None:
        self._write = write
        self._own_prefixes = (*own_prefixes, *OWN_DEVICES, *filter(None, [os.environ.get(IMPORT_LOG_VARIABLE)]))
        self.handlers: dict[str, Callable[..., None]] = {
            "open": self._on_open,
            "os.mkdir": self._on_mkdir,
            "os.remove": self._log_change,
            "os.rmdir": self._log_change,
            "shutil.rmtree": lambda path, *_: self._log_change(path),
            "os.truncate": lambda path, _length: self._log_change(path),
            "os.rename": self._on_rename,
            "os.link": lambda _source, target, *_: self._log_change(target),
            "os.symlink": lambda _source, target, *_: self._log_change(target),
            "fcntl.flock": self._on_lock,
            "fcntl.lockf": self._on_lock,
            "sqlite3.connect": self._on_sqlite,
            "tempfile.mkdtemp": self._on_temporary,
            "socket.bind": self._on_bind,
            "socket.connect": self._on_connect,
            "socket.sendto": self._on_connect,
            "socket.sendmsg": self._on_connect,
        }

    def _on_open(self, path: object, mode: str | None, flags: int) -> None:
        if not flags & CHANGING_FLAGS:
            return
        if not _is_called_by_tempfile():
            self._log_change(path)
        elif mode is None and flags & os.O_CREAT and flags & os.O_EXCL:  # Its other calls name only the folder.
            self._on_temporary(path)

    def _on_mkdir(self, path: Any, _mode: int, folder: int) -> None:
        if not os.path.isdir(path):  # Many programs make sure of a folder that exists.
            self._log_change(path, folder)

    def _on_rename(self, source: object, target: object, source_folder: int, target_folder: int) -> None:
        self._log_change(source, source_folder)
        self._log_change(target, target_folder)

    def _on_lock(self, descriptor: int, *_: object) -> None:
        self._log_change(os.readlink(f"/proc/self/fd/{descriptor}"))

    def _on_sqlite(self, database: Any) -> None:
        name = os.fsdecode(database).removeprefix("file:")
        if name and not name.startswith(":memory:") and "mode=memory" not in name:
            self._log_change(name)

    def _on_temporary(self, path: Any) -> None:
        self._write(TEMPORARY, os.path.abspath(os.fsdecode(path)))

    def _on_bind(self, _socket: object, address: Any) -> None:
        if not isinstance(address, tuple):
            self._log_unix_socket(BOUND, address)
        elif str(address[1]) not in ("0", os.environ.get("PORT")):
            self._write(BOUND, str(address[1]))

    def _on_connect(self, socket: Any, address: Any) -> None:
        if isinstance(address, tuple):
            self._write(CONNECTED if socket.type == SOCK_STREAM else SENT, str(address[0]), str(address[1]))
        else:
            self._log_unix_socket(CONNECTED_ABSTRACT, address)

    def _log_unix_socket(self, kind_if_abstract: str, address: Any) -> None:
        name = os.fsdecode(address or "")  # Without one, the socket is connected already, or the kernel names it.
        if name.startswith("\0"):
            self._write(kind_if_abstract, name.replace("\0", "@"))
        elif name:
            self._log_change(name)

    def _log_change(self, name: Any, folder: int = NO_DESCRIPTOR) -> None:
        """Log a path, which may be relative to the descriptor of a folder."""
        if isinstance(name, int):  # A descriptor was logged when it was opened.
            return
        base = os.curdir if folder == NO_DESCRIPTOR else os.readlink(f"/proc/self/fd/{folder}")
        path = os.path.abspath(os.path.join(base, os.fsdecode(name)))
        is_cached_bytecode = "/__pycache__" in path or path.startswith(sys.pycache_prefix or "\0")
        if not is_cached_bytecode and not (path + os.sep).startswith(self._own_prefixes):
            self._write(CHANGED, path)


def _is_called_by_tempfile() -> bool:
    """Return whether `tempfile` opens a file. It has no event of its own for the one that tries out a folder."""
    return sys._getframe(3).f_code.co_filename == TEMPFILE_MODULE  # past the handler and the hook
