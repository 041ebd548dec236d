"""A script that imports modules once, and then forks a keeper with a Python program for each request.

Usage: preload_server.py IMPORT_LOG MODULE...

Standard input is a socket to the runner; see `preloading.py`. A request is one message with JSON and the keeper's three
standard descriptors, and the reply is the keeper's pid. This runs in the user's interpreter, so it may use only the
standard library.

Each request leads to two forks. All three processes run `main`, and leave it at different places:

    server    imports the libraries, and then stays in `_serve`
      keeper  returns from `_serve`, and stays in `keep` until the command has ended
        child leaves `keep` by raising `ScriptStart`, and runs the program with nothing of the others on its stack
"""

from __future__ import annotations

import builtins
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import sys
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from typing import Any

REQUEST_BYTES_MAX = 1 << 20
FOLDER = os.path.dirname(__file__)
# Tenfold need not be installed in this interpreter, so its two parts are loaded by their paths.
KEEPER = runpy.run_path(os.path.join(FOLDER, "keeper.py"))
SHORTCUTS = runpy.run_path(os.path.join(FOLDER, "../in_process/startup/sitecustomize.py"))["import_shortcuts"]()
ADDS_PROGRAM_TO_PATH = not (sys.flags.isolated or getattr(sys.flags, "safe_path", False))
"""Whether Python would put a program's folder first on the import path. The flags -I and -P prevent that."""
STANDARD_DESCRIPTORS = 3


class ScriptStart(BaseException):
    """Unwinds the keeper's stack in the child that is to run the script."""


def _fork_script(_command: list[str]) -> int:
    """Replace the keeper's `_spawn`. The child gets the descriptors and signals of a new interpreter."""
    if pid := os.fork():
        return pid
    os.setpgid(0, 0)  # The command's `kill 0` must spare the keeper.
    signal.set_wakeup_fd(-1)
    for signal_number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGHUP):
        signal.signal(signal_number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # The keeper's standard input and output are pipes to the runner. Its standard error is the command's log.
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    raise ScriptStart


def _serve() -> dict[str, Any]:
    """Answer requests until the runner has gone. This returns only in a new keeper, with its request."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel then collects the keepers.
    with socket.socket(fileno=os.dup(0)) as runner:
        while True:
            message, descriptors, _, _ = socket.recv_fds(runner, REQUEST_BYTES_MAX, STANDARD_DESCRIPTORS)
            if not message:
                os._exit(0)
            keeper_pid = os.fork()
            if keeper_pid == 0:
                for number, descriptor in enumerate(descriptors):
                    os.dup2(descriptor, number)
                    os.close(descriptor)
                return dict(json.loads(message))
            for descriptor in descriptors:
                os.close(descriptor)
            runner.send(b"%d" % keeper_pid)


def _preload(import_log: str, modules: list[str]) -> None:
    """Import the modules that the user has named, which may be the program's own, and then the logged libraries."""
    with open(import_log, errors="surrogateescape") as log:
        libraries = _import_helper("preload.libraries").Libraries(log)
    # If the program has its own `select.py`, for example, it would get the standard module that is loaded here.
    if hidden := libraries.own & sys.modules.keys():
        sys.exit(f"the preload server's modules would hide the program's own {', '.join(sorted(hidden))}")
    if modules:
        _import_named(modules)
    libraries.preload()
    # Every fork would otherwise import these two for itself.
    _import_helper("backoff")
    _import_helper("load_log")


def _import_helper(name: str) -> Any:
    """Import a module of the package `in_process`, which is not on the import path."""
    return importlib.import_module(f"{SHORTCUTS.__package__}.{name}")


def _import_named(modules: list[str]) -> None:
    """Import the modules of `--preload`. Exit with the reason if that fails, or if forks could not share them."""
    draws = _import_helper("preload.random_state").DrawWatcher()
    draws.start()
    sys.path.insert(0, os.getcwd())
    try:
        for module in modules:
            importlib.import_module(module)
    except Exception as error:
        reason = f"{type(error).__name__}: {error}".replace("\n", " ")
        sys.exit(f"cannot import {', '.join(modules)}: {reason}")
    sys.path.remove(os.getcwd())
    draws.stop()
    if drawing_module := draws.find_drawing_module():
        sys.exit(f"{drawing_module} takes a random value or the time on import, which every run would then share")


def _run_program(argv: list[str], is_module: bool) -> None:
    """Run a script or a module as the interpreter would. Its globals stay alive for its threads and exit handlers."""
    program = sys.modules["__main__"] = type(sys)("__main__")
    if "__mp_main__" in sys.modules:  # an alias that multiprocessing adds when it is imported
        sys.modules["__mp_main__"] = program
    vars(program).update(__builtins__=builtins, __annotations__={})
    if ADDS_PROGRAM_TO_PATH:
        sys.path.insert(0, os.getcwd() if is_module else os.path.dirname(os.path.realpath(argv[0])))
    sys.argv[:] = ["-m", *argv[1:]] if is_module else argv
    SHORTCUTS.apply_shortcuts(is_forked=True)
    try:
        if is_module:
            runpy._run_module_as_main(argv[0])  # type: ignore[attr-defined]  # what `python -m` calls
        else:
            path = os.path.abspath(argv[0])
            vars(program).update(__file__=path, __cached__=None, __loader__=SourceFileLoader("__main__", path))
            with open(path, "rb") as source:
                code = compile(source.read(), path, "exec", dont_inherit=True)
            exec(code, vars(program))
    except Exception as error:  # The traceback begins in the program, as it would without preloading.
        frames = error.__traceback__.tb_next if error.__traceback__ else None
        with suppress(Exception):  # The program may have closed or replaced it.
            sys.stdout.flush()
        sys.excepthook(type(error), error.with_traceback(frames), frames)
        sys.exit(1)


def main() -> None:
    if ADDS_PROGRAM_TO_PATH:
        del sys.path[0]  # It is the folder of this script.
    _preload(sys.argv[1], sys.argv[2:])
    gc.freeze()  # A collection in a child would copy every page.
    request = _serve()
    os.setsid()  # as for an ordinary keeper, which Ctrl-C must not reach
    os.environ.update(request["variables"])  # those that differ from this server's
    try:
        KEEPER["keep"](request["words"], _fork_script)
        os._exit(0)
    except ScriptStart:
        sys.orig_argv = request["words"]
    _run_program(request["argv"], request["is_module"])


if __name__ == "__main__":
    main()
