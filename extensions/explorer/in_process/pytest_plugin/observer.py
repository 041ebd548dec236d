"""Observe the body of a test: the errors that leave client libraries, and what the test's calls return.

A test expects success, so it also fails when the code under test honestly reports an injected error. To tell that from
a bug, the explorer's excuses need to know what became of the error:

    def test_deposit():
        ok = wallet.deposit(10)    # step 1: request 1 is dropped, and `deposit` catches the ConnectionError
        assert ok                  # step 2

    ClientError("ConnectionError: ...", after_request=1, step=1)
    Return("deposit", after_request=1, step=1, value=FALSE)
    Raised("assert False", how=CHECK, after_request=1, step=2)

The observations come from `sys.settrace`, and only in reruns, so the ordinary run of a test keeps its coverage and its
debugger. Tracing is slow, so only the user's own functions are followed, and the calls that tests make directly.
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
from types import FrameType, TracebackType
from typing import Any, NamedTuple

from .errors import (
    CONTROL_FLOW,
    TEXT_CHARACTERS_MAX,
    has_client_type,
    is_from_client,
    kind_of_failure,
    message_of,
    text_of,
    with_causes,
)
from .messages import ClientError, Ending, Origin, Probe, Raised, Recall, Recalled, Return, Site, Value
from .senders import Senders
from .stacks import APPLICATION, OWN_CODE, Source, Stacks, own_frames
from .values import describe_value

OBSERVATIONS_MAX = 2000
"""Of each kind. A rule that lacks its evidence excuses nothing."""


class _Moment(NamedTuple):
    """A point in the body of a test."""

    after_request: int
    step: int


class Observer:
    """Observes one run. It calls `on_checkpoint` before each of the steps in `checkpoints`."""

    def __init__(self, stacks: Stacks, checkpoints: Collection[int], on_checkpoint: Callable[[int], object]) -> None:
        self.request_count = 0
        self.senders = Senders(stacks)
        self._stacks = stacks
        self._checkpoints = checkpoints
        self._on_checkpoint = on_checkpoint
        self._pid = os.getpid()
        self._test_thread = threading.get_ident()
        self._is_tracing = False
        self._foreign_files: set[str] = set()  # those with neither tests nor code under test
        self._files_without_tests: set[str] = set()
        self._step = 0
        self._client_errors: dict[ClientError, None] = {}  # an ordered set
        self._texts: dict[str, str] = {}  # of those errors, by their messages
        self._returns: list[Return] = []
        self._counts: set[Site] = set()
        self._arrivals: dict[int, _Moment] = {}  # of exceptions in the test function, by their ids
        self._child_error: mmap.mmap | None = None

    def note_request(self, probe: Probe) -> Origin:
        """Count a request that is waiting at the gate, and return its origin. This runs in a thread of its own."""
        self.request_count = probe.number
        origin = Origin(is_from_child=True) if probe.is_from_child else self.senders.origin_of(probe.port)
        return replace(self._with_thread(origin), number=probe.number, step=self._step)

    def recall(self, recall: Recall) -> Recalled:
        """Return the origins of requests that have passed the gate without waiting."""
        places: dict[Origin, int] = {}
        origins = map(self.senders.origin_at, recall.ports, recall.times_s)
        indexes = [places.setdefault(origin, len(places)) for origin in origins]
        return Recalled(list(map(self._with_thread, places)), indexes)

    def _with_thread(self, origin: Origin) -> Origin:
        return replace(origin, is_from_other_thread=origin.thread not in (0, self._test_thread))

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
        is_foreign = frame.f_code.co_filename in self._foreign_files
        if is_foreign and caller and caller.f_code.co_filename in self._files_without_tests:
            return None
        if not self._is_tracing:  # This thread has outlived the test.
            sys.settrace(None)
            return None
        source = self._stacks.classify(frame)[0]
        if source is not Source.TESTS:
            self._files_without_tests.add(frame.f_code.co_filename)
        if source not in OWN_CODE:
            self._foreign_files.add(frame.f_code.co_filename)
            if not self._is_called_by_tests(frame):
                return None
        frame.f_trace_lines = frame.f_code is self._stacks.test_code  # Only its lines are steps.
        # A generator or a coroutine is "called" each time that it resumes, but it is one call.
        is_resumed = isinstance(frame.f_trace, _CallTracer) and frame.f_trace.observer is self
        return frame.f_trace if is_resumed else _CallTracer(self)

    def _is_called_by_tests(self, frame: FrameType) -> bool:
        return frame.f_back is not None and self._stacks.classify(frame.f_back)[0] is Source.TESTS

    def note_line(self) -> None:
        """Count a step. A forked child that goes on in the test function must not talk to the explorer."""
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

    def _arrival_of(self, frame: FrameType, error: BaseException) -> _Moment:
        """Return when an exception first came to the test function. Leaving a `with` block may raise it there again."""
        visits = sum(passed is frame for passed, _ in traceback.walk_tb(error.__traceback__))
        now = _Moment(self.request_count, self._step)
        return self._arrivals.get(id(error), now) if visits > 1 else now

    def note_lost_thread(self, arguments: threading.ExceptHookArgs) -> None:
        """Record the exception that has ended a thread. This stands in for `threading.excepthook`."""
        if arguments.exc_value is not None:
            self.add_errors(
                [replace(seen, has_ended_thread=True) for seen in self._client_errors_in(arguments.exc_value)]
            )

    def note_caught(self, frame: FrameType, errors: list[ClientError]) -> None:
        """Record that a function has returned although these errors had come to it."""
        if self._stacks.classify(frame)[0] is Source.TESTS and frame.f_code is not self._stacks.test_code:
            self.add_errors([replace(error, was_caught_by_helper=True) for error in errors])

    def note_lost_child(self, error: ClientError) -> None:
        """Record the error that ends a forked child. This runs in the child, and writes to shared memory."""
        if self._child_error is not None:
            self._child_error[:] = error.text.encode(errors="replace").ljust(TEXT_CHARACTERS_MAX)[:TEXT_CHARACTERS_MAX]

    def add_errors(self, errors: list[ClientError]) -> None:
        if len(self._client_errors) < OBSERVATIONS_MAX:
            self._client_errors.update(dict.fromkeys(errors))

    def _client_errors_in(self, error: BaseException) -> list[ClientError]:
        """Return the client's errors among an exception and its causes, and remember their messages."""
        errors = []
        for cause in with_causes(error):
            if is_from_client(cause, self._stacks):
                own = own_frames(self._stacks.frames_of(cause))
                errors.append(ClientError(text_of(cause), own[0].site if own else None, self.request_count, self._step))
                if len(self._texts) < OBSERVATIONS_MAX:
                    self._texts[message_of(cause)] = errors[-1].text
        return errors

    def note_return(self, frame: FrameType, value: object, first_request: int) -> None:
        """Record what a call has returned, if it sent requests. `first_request` is the number that its first had."""
        has_sent = self.request_count >= first_request
        # A child may have sent its requests before the test began to wait for it.
        is_subprocess = frame.f_globals.get("__name__") == "subprocess"
        if not (has_sent or is_subprocess) or len(self._returns) >= OBSERVATIONS_MAX:
            return
        callee = self._stacks.describe(frame, frame.f_lineno)
        if type(value) is int:  # It may be the count of a DEL, which is passed up to the test.
            self._counts.add(callee.site)
        if not self._is_called_by_tests(frame):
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
        after_request, step = self._arrivals.get(id(error), _Moment(self.request_count, step=0))
        test_line = frames[-1].site.line if frames and frames[-1].is_test_function else 0
        causes = [
            cause for cause in with_causes(error) if has_client_type(cause) or is_from_client(cause, self._stacks)
        ]
        last_lines = "".join(traceback.format_exception_only(type(error), error))
        return Raised(
            message=last_lines.partition("\n")[0].removeprefix("AssertionError: "),
            how=kind_of_failure(error, self._stacks),
            client_errors=tuple(map(text_of, causes)),
            test_line=test_line,
            after_request=after_request,
            step=step if test_line else 0,
        )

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
        self._errors: list[ClientError] = []  # in the last exception that came to this frame

    def __call__(self, frame: FrameType, event: str, argument: Any) -> _CallTracer:
        if event == "line":
            self.observer.note_line()
            return self
        with suppress(Exception):  # The user's objects may raise anything, which must not change the test.
            if event == "exception":
                self._on_exception(frame, argument[1], argument[2])
            elif event == "return":
                self._on_exit(frame, argument)
        return self

    def _on_exception(self, frame: FrameType, error: BaseException, trace: TracebackType) -> None:
        if not isinstance(error, CONTROL_FLOW):
            # Before Python 3.12, only a handler sets the traceback.
            self._errors = self.observer.note_exception(frame, error.with_traceback(trace))

    def _on_exit(self, frame: FrameType, value: object) -> None:
        """Python reports a `return`, a `yield` and an escaping exception alike. The instruction tells which."""
        has_returned = opname[frame.f_code.co_code[frame.f_lasti]].startswith("RETURN_")
        if has_returned:
            if self._errors:
                self.observer.note_caught(frame, self._errors)
            self.observer.note_return(frame, value, self._first_request)
            return
        has_yielded = value is not None
        if has_yielded or not self._errors:
            return
        if _is_outermost(frame):
            self.observer.add_errors([replace(error, has_ended_thread=True) for error in self._errors])
        elif _is_target_of_process(frame):
            self.observer.note_lost_child(self._errors[0])


def _is_outermost(frame: FrameType) -> bool:
    """Return whether a frame is the first of a greenlet, or the target of a thread."""
    return frame.f_back is None or frame.f_back.f_code.co_filename == threading.__file__


def _is_target_of_process(frame: FrameType) -> bool:
    return frame.f_back is not None and frame.f_back.f_globals.get("__name__") == "multiprocessing.process"


def _process_of(frame: FrameType, value: object, first_request: int) -> tuple[object, int]:
    """Return the process that a function of `subprocess` was about, and the first request that it may have sent."""
    if type(process := frame.f_locals.get("self")) is subprocess.Popen:
        return process, 1
    if type(value) is int:  # the exit code from `subprocess.call`
        return subprocess.CompletedProcess((), value), first_request
    return value, first_request
