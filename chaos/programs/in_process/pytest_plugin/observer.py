"""Observe the body of a test: the errors that leave client libraries, and what the test's calls return.

These observations are the evidence for pytest_explore/excuses.py. They come from `sys.settrace`, and only in
reruns, so the ordinary run of a test keeps its coverage and its debugger.
"""

from __future__ import annotations

import mmap
import os
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from opcode import opname
from types import FrameType
from typing import Any

import pytest

from .messages import ClientError, Ending, Failed, Origin, Probe, Raised, Return, Site, Value
from .stacks import APPLICATION, CLIENT_PACKAGES, Source, Stacks, TimedOut, is_in_client, own_frames
from .values import describe_value

OBSERVATIONS_MAX = 2000
"""Of each kind. A rule that lacks its evidence excuses nothing."""
TEXT_CHARACTERS_MAX = 1000
CONTROL_FLOW = (StopIteration, StopAsyncIteration, GeneratorExit)
OWN_CODE = (*APPLICATION, Source.TESTS)


class Observer:
    """Observes one run. It calls `on_checkpoint` before each of the steps in `checkpoints`."""

    def __init__(self, stacks: Stacks, checkpoints: Collection[int], on_checkpoint: Callable[[int], object]) -> None:
        self.request_count = 0
        self._stacks = stacks
        self._checkpoints = checkpoints
        self._on_checkpoint = on_checkpoint
        self._pid = os.getpid()
        self._is_tracing = False
        self._other_files: set[str] = set()  # those with neither tests nor code under test
        self._not_tests: set[str] = set()
        self._step = 0
        self._client_errors: dict[ClientError, None] = {}
        self._texts: dict[str, str] = {}  # of those errors, by their messages
        self._returns: list[Return] = []
        self._counts: set[Site] = set()
        self._arrivals: dict[int, tuple[int, int]] = {}  # of exceptions in the test function, by their ids
        self._child_error: mmap.mmap | None = None

    def note_request(self, probe: Probe) -> Origin:
        """Count a request that is waiting at the gate, and return its origin. This runs in a thread of its own."""
        self.request_count = probe.number
        origin = Origin(is_from_child=True) if probe.is_from_child else self._stacks.origin_of(probe.port)
        return replace(origin, number=probe.number, step=self._step)

    @contextmanager
    def tracing(self) -> Iterator[None]:
        """Observe this thread during the block, and the threads that start in it."""
        previous, previous_for_threads = sys.gettrace(), vars(threading)["_trace_hook"]
        self._is_tracing = True
        self._child_error = mmap.mmap(-1, TEXT_CHARACTERS_MAX)  # A forked child shares this, and is traced too.
        threading.settrace(self._on_call)
        sys.settrace(self._on_call)
        try:
            yield
        finally:
            sys.settrace(previous)
            threading.settrace(previous_for_threads)
            self._is_tracing = False

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        """Follow the user's own functions, and whatever the tests call."""
        # This runs for every call in the process, so the usual case takes only two lookups.
        caller = frame.f_back
        if frame.f_code.co_filename in self._other_files and caller and caller.f_code.co_filename in self._not_tests:
            return None
        if not self._is_tracing:  # This thread has outlived the test.
            sys.settrace(None)
            return None
        source = self._stacks.classify(frame)[0]
        if source is not Source.TESTS:
            self._not_tests.add(frame.f_code.co_filename)
        if source not in OWN_CODE:
            self._other_files.add(frame.f_code.co_filename)
            if caller is None or self._stacks.classify(caller)[0] is not Source.TESTS:
                return None
        frame.f_trace_lines = frame.f_code is self._stacks.test_code
        is_resumed = isinstance(frame.f_trace, _CallTracer) and frame.f_trace.observer is self
        return frame.f_trace if is_resumed else _CallTracer(self)

    def note_line(self) -> None:
        self._step += 1
        if self._step in self._checkpoints and os.getpid() == self._pid:
            self._on_checkpoint(self._step)

    def note_exception(self, frame: FrameType, error: BaseException) -> list[ClientError]:
        """Record an exception that has come to a frame. Return the client's errors among it and its causes."""
        has_reached_test = frame.f_code is self._stacks.test_code
        if has_reached_test:
            self._arrivals[id(error)] = self._arrival_of(frame, error)
        errors = [replace(seen, has_reached_test=has_reached_test) for seen in self._client_errors_in(error)]
        self.add_errors(errors)
        return errors

    def _arrival_of(self, frame: FrameType, error: BaseException) -> tuple[int, int]:
        """Return when an exception first came to the test function. Leaving a `with` block may raise it there again."""
        visits = sum(passed is frame for passed, _ in traceback.walk_tb(error.__traceback__))
        now = (self.request_count, self._step)
        return self._arrivals.get(id(error), now) if visits > 1 else now

    def note_lost_thread(self, arguments: threading.ExceptHookArgs) -> None:
        if arguments.exc_value is not None:
            self.add_errors(
                [replace(seen, has_ended_thread=True) for seen in self._client_errors_in(arguments.exc_value)]
            )

    def note_lost_child(self, error: ClientError) -> None:
        """This runs in the child."""
        if self._child_error is not None:
            self._child_error[:] = error.text.encode(errors="replace").ljust(TEXT_CHARACTERS_MAX)[:TEXT_CHARACTERS_MAX]

    def add_errors(self, errors: list[ClientError]) -> None:
        if len(self._client_errors) < OBSERVATIONS_MAX:
            self._client_errors.update(dict.fromkeys(errors))

    def _client_errors_in(self, error: BaseException) -> list[ClientError]:
        errors = []
        for cause in _causes(error):
            if self._is_from_client(cause):
                own = own_frames(self._stacks.frames_of(cause))
                errors.append(
                    ClientError(_text_of(cause), own[0].site if own else None, self.request_count, self._step)
                )
                if len(self._texts) < OBSERVATIONS_MAX:
                    self._texts[_message_of(cause)] = errors[-1].text
        return errors

    def _is_from_client(self, error: BaseException) -> bool:
        """A client that is written in C has no frames, so its errors are known by their type."""
        frames = self._stacks.frames_of(error)
        if is_in_client(frames):
            return not isinstance(error, (AssertionError, *CONTROL_FLOW))  # Django also has assertions for tests.
        is_users = bool(frames) and frames[0].source in OWN_CODE and _is_raised_on_purpose(error)
        return _has_client_type(error) and not is_users

    def note_return(self, frame: FrameType, value: object, first_request: int) -> None:
        has_sent = self.request_count >= first_request
        is_subprocess = frame.f_globals.get("__name__") == "subprocess"
        if not (has_sent or is_subprocess) or len(self._returns) >= OBSERVATIONS_MAX:
            return
        callee = self._stacks.describe(frame, frame.f_lineno)
        if type(value) is int:
            self._counts.add(callee.site)
        if frame.f_back is None or self._stacks.classify(frame.f_back)[0] is not Source.TESTS:
            return
        if is_subprocess:
            value, first_request = _process_of(frame, value, first_request)
        kind, detail = describe_value(value, self._texts)
        if has_sent or kind is Value.ERROR_RESPONSE:
            is_application = callee.source in APPLICATION
            self._returns.append(
                Return(
                    callee.site.function, is_application, first_request, self.request_count, self._step, kind, detail
                )
            )

    def describe(self, error: BaseException) -> Raised:
        """Describe the exception that has failed the test."""
        frames = self._stacks.frames_of(error)
        after_request, step = self._arrivals.get(id(error), (self.request_count, 0))
        test_line = frames[-1].site.line if frames and frames[-1].is_test_function else 0
        causes = [cause for cause in _causes(error) if _has_client_type(cause) or self._is_from_client(cause)]
        return Raised(
            "".join(traceback.format_exception_only(type(error), error))
            .partition("\n")[0]
            .removeprefix("AssertionError: "),
            self._how_failed(error),
            tuple(map(_text_of, causes)),
            test_line,
            after_request,
            step if test_line else 0,
        )

    def _how_failed(self, error: BaseException) -> Failed:
        if any(isinstance(cause, TimedOut) for cause in _causes(error)):
            return Failed.TIMEOUT
        if isinstance(error, (AssertionError, pytest.fail.Exception)):
            return Failed.CHECK
        if self._is_from_client(error):
            return Failed.CLIENT
        if isinstance(error, (subprocess.CalledProcessError, SystemExit)):
            return Failed.RAISED
        own = own_frames(self._stacks.frames_of(error))
        if not own or own[0].is_test_function:
            return Failed.CHECK
        is_deliberate = own[0].source in APPLICATION and own[0] == self._stacks.frames_of(error)[0]
        return Failed.RAISED if is_deliberate and _is_raised_on_purpose(error) else Failed.CRASH

    def complete(self, ending: Ending) -> Ending:
        """Return `ending` with the observations."""
        child_error = b"" if self._child_error is None else self._child_error[:].rstrip(b"\0 ")
        return replace(
            ending,
            client_errors=tuple(self._client_errors),
            returns=tuple(self._returns),
            counts=tuple(self._counts),
            child_error=child_error.decode(errors="ignore"),
        )


class _CallTracer:
    """Receives the events of one call, which may be suspended and resumed."""

    def __init__(self, observer: Observer) -> None:
        self.observer = observer
        self._first_request = observer.request_count + 1
        self._errors: list[ClientError] = []

    def __call__(self, frame: FrameType, event: str, argument: Any) -> _CallTracer:
        if event == "line":
            self.observer.note_line()
            return self
        with suppress(Exception):  # The user's objects may raise anything, which must not change the test.
            if event == "exception" and not isinstance(argument[1], CONTROL_FLOW):
                error = argument[1].with_traceback(argument[2])  # Before Python 3.12, only a handler sets this.
                self._errors = self.observer.note_exception(frame, error)
            elif event == "return" and opname[frame.f_code.co_code[frame.f_lasti]].startswith("RETURN_"):
                self.observer.note_return(frame, argument, self._first_request)
            elif event == "return" and argument is None and _is_outermost(frame):  # An exception is leaving it.
                self.observer.add_errors([replace(error, has_ended_thread=True) for error in self._errors])
            elif event == "return" and argument is None and self._errors and _is_target_of_process(frame):
                self.observer.note_lost_child(self._errors[0])
        return self


def _is_outermost(frame: FrameType) -> bool:
    """Return whether a frame is the first of a greenlet, or the target of a thread."""
    return frame.f_back is None or frame.f_back.f_code.co_filename == threading.__file__


def _is_target_of_process(frame: FrameType) -> bool:
    return frame.f_back is not None and frame.f_back.f_globals.get("__name__") == "multiprocessing.process"


def _process_of(frame: FrameType, value: object, first_request: int) -> tuple[object, int]:
    """Return the process that a function of `subprocess` was about, and the first request that it may have sent."""
    if type(process := frame.f_locals.get("self")) is subprocess.Popen:
        return process, 1
    return subprocess.CompletedProcess((), value) if type(value) is int else value, first_request


def _has_client_type(error: BaseException) -> bool:
    package = type(error).__module__.partition(".")[0]
    return isinstance(error, ConnectionError) or package in CLIENT_PACKAGES or package in ("tenfold", "urllib")


def _is_raised_on_purpose(error: BaseException) -> bool:
    """Return whether a `raise` statement began the traceback, and not an operation that went wrong."""
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    return entry is not None and opname[entry.tb_frame.f_code.co_code[entry.tb_lasti]] == "RAISE_VARARGS"


def _message_of(error: BaseException) -> str:
    try:
        return str(error)[:TEXT_CHARACTERS_MAX]
    except Exception:
        return ""


def _text_of(error: BaseException) -> str:
    return f"{type(error).__qualname__}: {_message_of(error)}"


def _causes(error: BaseException) -> list[BaseException]:
    """Return an exception, followed by all that led to it."""
    causes = [error]
    for cause in causes:
        is_group = any(base.__name__ == "BaseExceptionGroup" for base in type(cause).__mro__)  # or its backport
        members = getattr(cause, "exceptions", ()) if is_group else ()
        for earlier in (cause.__cause__, cause.__context__, *members):
            if earlier is not None and not any(earlier is known for known in causes):
                causes.append(earlier)
    return causes
