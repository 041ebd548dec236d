"""Examine an exception in pytest's process: whether it is a client's, what led to it, and how it has failed a test.

A *client's error* is one that came out of a client library, such as redis-py's ConnectionError. The explorer compares
these with the fault that it injected. Nothing here keeps state; `observer.py` records when each error was seen.
"""

from __future__ import annotations

import subprocess
from opcode import opname

import pytest

from .messages import Failed
from .stacks import APPLICATION, CLIENT_PACKAGES, OWN_CODE, Stacks, TimedOut, is_in_client, own_frames

TEXT_CHARACTERS_MAX = 1000
CONTROL_FLOW = (StopIteration, StopAsyncIteration, GeneratorExit)
"""Exceptions with which Python ends a loop or a generator. They report no error."""


def is_from_client(error: BaseException, stacks: Stacks) -> bool:
    """Return whether a client library has raised an exception."""
    frames = stacks.frames_of(error)
    if is_in_client(frames):
        return not isinstance(error, (AssertionError, *CONTROL_FLOW))  # Django also has assertions for tests.
    # A client that is written in C has no frames, so its errors are known by their type. The user may raise that too.
    is_raised_by_user = bool(frames) and frames[0].source in OWN_CODE and _is_raised_on_purpose(error)
    return has_client_type(error) and not is_raised_by_user


def kind_of_failure(error: BaseException, stacks: Stacks) -> Failed:
    """Classify the exception that has failed a test."""
    if any(isinstance(cause, TimedOut) for cause in with_causes(error)):
        return Failed.TIMEOUT
    if isinstance(error, (AssertionError, pytest.fail.Exception)):
        return Failed.CHECK
    if is_from_client(error, stacks):
        return Failed.CLIENT
    if isinstance(error, (subprocess.CalledProcessError, SystemExit)):  # This is how a program reports a failure.
        return Failed.RAISED
    frames = stacks.frames_of(error)
    own = own_frames(frames)
    if not own or own[0].is_test_function:  # A KeyError in `assert result["id"]` is a failed check too.
        return Failed.CHECK
    began_in_application = own[0].source in APPLICATION and own[0] == frames[0]
    return Failed.RAISED if began_in_application and _is_raised_on_purpose(error) else Failed.CRASH


def has_client_type(error: BaseException) -> bool:
    package = type(error).__module__.partition(".")[0]
    return isinstance(error, ConnectionError) or package in CLIENT_PACKAGES or package in ("tenfold", "urllib")


def _is_raised_on_purpose(error: BaseException) -> bool:
    """Return whether a `raise` statement began the traceback, and not an operation that went wrong."""
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    return entry is not None and opname[entry.tb_frame.f_code.co_code[entry.tb_lasti]] == "RAISE_VARARGS"


def message_of(error: BaseException) -> str:
    try:
        return str(error)[:TEXT_CHARACTERS_MAX]
    except Exception:  # The user's `__str__` may raise anything.
        return ""


def text_of(error: BaseException) -> str:
    """Return the type and the message, by which all observations name an error."""
    return f"{type(error).__qualname__}: {message_of(error)}"


def with_causes(error: BaseException) -> list[BaseException]:
    """Return an exception, followed by all that led to it."""
    causes = [error]
    for cause in causes:
        is_group = any(base.__name__ == "BaseExceptionGroup" for base in type(cause).__mro__)  # or its backport
        members = getattr(cause, "exceptions", ()) if is_group else ()
        for earlier in (cause.__cause__, cause.__context__, *members):
            if earlier is not None and not any(earlier is known for known in causes):
                causes.append(earlier)
    return causes
