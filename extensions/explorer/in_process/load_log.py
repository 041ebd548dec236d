"""Log the files that a Python process loads and the programs that it starts, so that `--resume` can rest on them.

The events come from an audit hook (PEP 578). Each record is appended at once, because the process may be killed. It is
a kind and its fields, separated by `FIELD_END` and ended by `RECORD_END`. explore/command/loaded_files.py reads the
log. The same hook serves `use_log.py`.
"""

from __future__ import annotations

import os
import sys

from .run_variables import LOAD_LOG_VARIABLE
from .use_log import UseLog

TYPE_CHECKING = False  # Every Python process imports this module first, and need not wait for `typing`.
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

FIELD_END = "\0"
RECORD_END = "\x1e"

READ = "read"
"""A file that was opened or run, or a directory that was listed. It need not exist."""
WRITTEN = "written"
"""A path that the process has created or overwritten, and that is therefore no input."""
STARTED = "started"
"""The working directory, the PATH and the words of a new process."""
STARTED_UNWATCHED = "started unwatched"
"""The same, for a process whose environment lacks what makes Python write this log."""

OLD_PYTHON = "old python"
"""An interpreter has started that cannot run this module. `sitecustomize.py` writes this record."""

STARTUP_FOLDER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "startup")
STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
KERNEL_FOLDERS = ("/dev/", "/proc/", "/sys/")
RUN_FOLDER_VARIABLES = ("TENFOLD_DIR", "TENFOLD_SCRATCH")


class LoadLog:
    def __init__(self, path: str) -> None:
        self._path = path
        self._logged: set[tuple[str, ...]] = set()
        run_folders = [os.environ[name] + os.sep for name in RUN_FOLDER_VARIABLES if name in os.environ]
        self._uses = UseLog(self._write, [path, *run_folders])
        self._ignored_prefixes = (path, *KERNEL_FOLDERS, *run_folders)
        self._handlers: dict[str, Callable[..., None]] = {
            "open": self._on_open,
            "exec": self._on_exec,
            "import": self._on_import,
            "ctypes.dlopen": self._on_dlopen,
            "sqlite3.connect": lambda path: self._log_path(READ, path),
            "os.listdir": self._on_listing,
            "os.scandir": self._on_listing,
            "os.mkdir": lambda path, *_: self._log_path(WRITTEN, path),
            "os.rename": lambda _source, target, *_: self._log_path(WRITTEN, target),
            "os.system": lambda text: self._log_start(["sh", "-c", text], None, None),
            "os.exec": self._on_spawn,
            "os.posix_spawn": self._on_spawn,
            "subprocess.Popen": lambda program, words, folder, env: self._log_start([program, *words[1:]], folder, env),
        }

    def install(self) -> None:
        handlers: dict[str, list[Callable[..., None]]] = {}
        for event, handler in (*self._handlers.items(), *self._uses.handlers.items()):
            handlers.setdefault(event, []).append(handler)

        def audit(event: str, arguments: tuple[Any, ...]) -> None:  # Python calls this very often.
            if event in handlers:
                try:
                    for handler in handlers[event]:
                        handler(*arguments)
                except (OSError, TypeError, ValueError, IndexError):  # Such arguments also fail the call itself.
                    return

        sys.addaudithook(audit)

    def log_imported_modules(self) -> None:
        """Log what ran before the hook: the interpreter, which stands for its library, and imports of `.pth` files."""
        self._log_path(READ, sys.executable)
        for module in list(sys.modules.values()):
            self._log_path(READ, getattr(module, "__file__", None))

    def _on_open(self, path: object, _mode: object, flags: int) -> None:
        is_output = flags & (os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        self._log_path(WRITTEN if is_output else READ, path)

    def _on_exec(self, code: object) -> None:
        """A module with cached bytecode runs without its source being opened."""
        path = getattr(code, "co_filename", "<unknown>")
        if not path.startswith("<"):
            self._log_path(READ, path)

    def _on_import(self, _name: str, extension_path: str | None, *_: object) -> None:
        self._log_path(READ, extension_path)

    def _on_dlopen(self, name: object) -> None:
        if os.sep in str(name):
            self._log_path(READ, name)

    def _on_listing(self, path: object) -> None:
        """A program may run every file of a directory. Python's own listings only serve imports, which are logged."""
        caller = sys._getframe(2).f_code.co_filename
        if "importlib" not in caller:
            self._log_path(READ, os.curdir if path is None else path)

    def _on_spawn(self, program: Any, words: Sequence[Any], env: Mapping[Any, Any] | None) -> None:
        self._log_start([program, *words[1:]], None, env)

    def _log_path(self, kind: str, name: Any) -> None:
        if name is None or isinstance(name, int):  # A descriptor was logged when it was opened.
            return
        path = os.path.abspath(os.fsdecode(name))
        is_standard = path.startswith(STANDARD_LIBRARY) and "-packages/" not in path
        is_cached_bytecode = "/__pycache__" in path or path.startswith(sys.pycache_prefix or FIELD_END)
        if not (is_standard or is_cached_bytecode or (path + os.sep).startswith(self._ignored_prefixes)):
            self._write(kind, path)

    def _log_start(self, words: Sequence[Any], folder: Any, env: Mapping[Any, Any] | None) -> None:
        pairs = (os.environ if env is None else env).items()
        variables = {os.fsdecode(name): os.fsdecode(value) for name, value in pairs}
        first_import_folder = variables.get("PYTHONPATH", "").partition(os.pathsep)[0]
        has_startup_folder = os.path.realpath(first_import_folder) == os.path.realpath(STARTUP_FOLDER)
        is_watched = has_startup_folder and LOAD_LOG_VARIABLE in variables
        self._write(
            STARTED if is_watched else STARTED_UNWATCHED,
            os.path.abspath(os.fsdecode(folder or os.curdir)),
            variables.get("PATH", os.defpath),
            *map(os.fsdecode, words),
        )

    def _write(self, *fields: str) -> None:
        if fields not in self._logged:
            self._logged.add(fields)
            # No descriptor stays open, because a daemon closes them all, and because the reader renames the file.
            descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
            try:
                os.write(descriptor, os.fsencode(FIELD_END.join(fields) + RECORD_END))
            finally:
                os.close(descriptor)
