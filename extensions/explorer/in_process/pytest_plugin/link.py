"""Start the explorer's process from pytest's, and talk to it.

The *explorer* owns the cluster and decides what to run. There are two connections to it, with the lines of `messages`:

- On the *control* connection, the test's thread sends a request such as `Case`, and waits for the answer.
- On the *probe* connection, the explorer asks while a test is running, and a thread of this module answers. For
  example, when the test's SET waits at the gate, a `Probe` asks which line has sent it, and the `Observer` looks at the
  stacks. A `Recall` asks the same about requests that did not wait. An `Interrupt` ends a test that hangs.

Tests replace sockets and threads, as gevent does, so this uses bare file descriptors and a thread of the system.
"""

from __future__ import annotations

import _thread
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from os import read, write
from typing import TYPE_CHECKING, Any

import pytest

from .messages import LAUNCH_VARIABLE, Launch, Origin, Probe, Progress, Recall, Recalled, encode, parse
from .stacks import TimedOut
from .status_line import StatusLine

if TYPE_CHECKING:
    from .observer import Observer

EXPLORER_MODULE = "tenfold.extensions.explorer.pytest_explore.explorer"
INTERRUPT_SIGNAL = signal.SIGRTMIN + 3
"""Job queues and pytest-timeout already use SIGALRM."""
LOG_BYTES_MAX = 4000
"""How much of the end of the explorer's output is shown if it fails."""
READ_BYTES = 1 << 16


def read_launch(typed_words: Sequence[str]) -> Launch:
    """Return what `tenfold pytest` has passed. Without that command, Tenfold is installed in this interpreter."""
    if passed := os.environ.get(LAUNCH_VARIABLE):
        return Launch(*json.loads(passed))
    return Launch(sys.executable, os.environ.get("PYTHONPATH", ""), ["pytest", *typed_words])


class _Connection:
    """Sends and receives whole messages. It blocks."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self._buffer = bytearray()

    def send(self, message: object) -> None:
        data = encode(message)
        while data:
            data = data[write(self.descriptor, data) :]

    def receive(self) -> Any:
        """Return the next message. Raises EOFError if the explorer has closed the connection."""
        while (end := self._buffer.find(b"\n")) < 0:
            data = read(self.descriptor, READ_BYTES)
            if not data:
                raise EOFError
            self._buffer += data
        message_class, fields = parse(bytes(self._buffer[:end]))
        del self._buffer[: end + 1]
        return message_class(**fields)


class ExplorerLink:
    """The connections to an explorer, which deletes its cluster and exits when they close."""

    def __init__(self, launch: Launch, config: pytest.Config) -> None:
        self.status = StatusLine(config, _unpatched("allocate_lock")())
        self.observer: Observer | None = None
        """That of the current run."""
        self._is_waiting = False
        self._log = tempfile.TemporaryFile()  # noqa: SIM115 - `close` closes it.
        own_control, control = socket.socketpair()
        own_probe, probe = socket.socketpair()
        with control, probe:
            descriptors = (control.fileno(), probe.fileno())
            self._process = subprocess.Popen(
                [launch.python, "-Pm", EXPLORER_MODULE, *map(str, descriptors)],
                env={**os.environ, "PYTHONPATH": launch.python_path},
                stdin=subprocess.DEVNULL,
                stdout=self._log,
                stderr=self._log,
                pass_fds=descriptors,
                start_new_session=True,  # Ctrl-C reaches only pytest, which still needs the explorer's results.
            )
        self._control, self._probe = _Connection(own_control.detach()), _Connection(own_probe.detach())
        # gevent, or a default timeout for sockets, would have made them non-blocking.
        os.set_blocking(self._control.descriptor, True)
        os.set_blocking(self._probe.descriptor, True)
        with suppress(ValueError):  # Only the main thread can be interrupted.
            signal.signal(INTERRUPT_SIGNAL, self._interrupt)
        self._main_thread = _unpatched("get_ident")()
        _unpatched("start_new_thread")(self._answer_probes, ())

    def exchange(self, message: object | None) -> Any:
        """Send a message, if any, and return the explorer's next one. If the explorer has failed, the session ends."""
        self._is_waiting = True
        try:
            if message is not None:
                self._control.send(message)
            return self._control.receive()
        except (EOFError, OSError):
            self._process.wait()
            self._log.seek(0)
            log = self._log.read()[-LOG_BYTES_MAX:].decode(errors="replace")
            pytest.exit(f"Tenfold's explorer has failed:\n{log}", pytest.ExitCode.INTERNAL_ERROR)
        finally:
            self._is_waiting = False

    def send(self, message: object) -> None:
        """Send a message from another thread, while the test's own is waiting in `exchange`."""
        with suppress(OSError):  # That thread reports the explorer's failure.
            self._control.send(message)

    def _interrupt(self, *_: object) -> None:
        """Stop the running test. If it has just ended, the signal must not break the exchange that reports that."""
        if not self._is_waiting:
            raise TimedOut

    def _answer_probes(self) -> None:
        """Serve the probe connection until it closes. This is the extra thread."""
        with suppress(EOFError, OSError):
            while True:
                message = self._probe.receive()
                observer = self.observer
                if isinstance(message, Probe):
                    self._probe.send(observer.note_request(message) if observer else Origin(number=message.number))
                elif isinstance(message, Progress):
                    self.status.show(message.stage, message.detail)
                elif isinstance(message, Recall):
                    self._probe.send(observer.recall(message) if observer else Recalled([], []))
                elif signal.getsignal(INTERRUPT_SIGNAL) == self._interrupt:  # A test may have replaced the handler.
                    signal.pthread_kill(self._main_thread, INTERRUPT_SIGNAL)
        os.close(self._probe.descriptor)

    def close(self) -> None:
        """Wait until the explorer has deleted its cluster."""
        self._process.terminate()  # A forked child of a test may keep the connection open.
        self._process.wait()
        os.close(self._control.descriptor)
        self._log.close()
        self.status.close()


def _unpatched(name: str) -> Any:
    """Return a function of `_thread` as it was before gevent. A greenlet could not run while a test blocks."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original("_thread", name) if monkey else getattr(_thread, name)
