"""Decide whether the call of a mock would have left the application, from the original that the mock replaces.

    original                                              the call is
    in a library for HTTP, mail or tasks                  outgoing if it sends, as `post` and `delay` do and `get` not
    in a package that requires an HTTP library (an SDK)   outgoing or local by its verb, and otherwise uncertain
    other code whose global names lead to one of those    the same, by the methods that this code names
    in the standard library, or in a logging library      local
    other code that uses only clocks and loggers          local
    anything else, or none                                uncertain if it has arguments, and otherwise local

The names that a project gives its own functions and mocks play no part.
"""

from __future__ import annotations

import datetime
import inspect
import logging
import re
import sys
import time
from collections.abc import Iterator, Sequence
from functools import cache
from importlib import metadata
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from ..messages import SAFE_METHODS, OutgoingKind

HTTP_LIBRARIES = ("requests", "httpx", "aiohttp", "urllib3", "pycurl", "botocore", "urllib.request", "http.client")
MAIL_LIBRARIES = ("smtplib", "aiosmtplib", "django.core.mail", "flask_mail", "fastapi_mail")
TASK_LIBRARIES = ("celery", "kombu", "rq", "django_rq", "dramatiq", "huey", "arq", "django.tasks", "django_tasks")
SENDING_LIBRARIES = (*HTTP_LIBRARIES, *MAIL_LIBRARIES, *TASK_LIBRARIES)
CLOCKS_AND_LOGGERS = ("time", "datetime", "django.utils.timezone", "logging", "structlog", "loguru")
UNCOUNTED = (*CLOCKS_AND_LOGGERS, "sentry_sdk", "rollbar", "datadog", "statsd", "prometheus_client", "opentelemetry")
"""Some of these do send, but a second log entry or metric only records that a second request has come."""
CLOCK_AND_LOGGER_NAMES = frozenset(
    ("int", "str", "print", "utc", *dir(time), *dir(datetime), *dir(datetime.datetime), *dir(logging.Logger))
)
IDEMPOTENCY_KEY = re.compile(r"(?i)(x-)?idempotency[-_](key|token)")
SENDING_METHOD = re.compile(
    r"post|put|patch|delete|request|perform|publish|sendmail|mail_admins|mail_managers"
    r"|(send|delay|apply_async|a?enqueue)([_A-Z].*)?"
)
"""The methods of `SENDING_LIBRARIES` that send. Each verb is a whole word, since `sender` may be any attribute."""
READING_VERB = re.compile(r"(get|list|retrieve|describe|head|search|fetch|query|scan|construct|generate|verify)(_.*)?")
"""How SDKs begin the names of the methods that change nothing."""
WRITING_VERB = re.compile(r"(create|modify|update|delete|cancel|capture|confirm|pay|refund|send|put|publish)(_.*)?")
CALL = "()"
"""The step from a mock to its return value."""
CALL_DEPTH_MAX = 3
"""A wrapper reaches its library within a few calls. A deeper search finds some library behind almost any function."""


def classify_call(original: Any, path: Sequence[str], arguments: Sequence[Any]) -> OutgoingKind | None:
    """Return the kind of a call, or None if it is local.

    `path` has the replaced attribute, and the steps from its mock to the called one: `["Client", "()", "post"]`.
    `original` is None if the mock has replaced nothing.
    """
    method = path[-1]
    if method.startswith("__"):
        return None
    called, is_of_result = _follow(original, path[1:])
    modules = [_module_of(original), _module_of(called)]
    if any(_is_in(module, UNCOUNTED) for module in modules) or inspect.isclass(called):
        return None
    if any(_is_in(module, SENDING_LIBRARIES) for module in modules):
        return _classify_library_call(getattr(called, "__name__", method), method, arguments)
    if any(map(_is_in_sdk, modules)):
        if WRITING_VERB.fullmatch(method):
            return OutgoingKind.CALL
        only_prepares = not arguments or READING_VERB.fullmatch(method) or method in ("client", "resource")
        return None if only_prepares else OutgoingKind.UNCERTAIN
    if is_of_result:
        return None
    if original is not None and _is_in_standard_library(modules[0]):
        return None
    return _classify_code(called, original, has_arguments=bool(arguments))


def _classify_library_call(name: str, alias: str, arguments: Sequence[Any]) -> OutgoingKind | None:
    """`alias` is the name under which the application has imported the function."""
    if name == "urlopen":
        has_body = any(isinstance(getattr(argument, "data", argument), bytes) for argument in arguments)
        return OutgoingKind.CALL if has_body else None
    methods = (getattr(argument, "method", argument) for argument in arguments[:2])  # The first may be `self`.
    if name in ("request", "send") and any(isinstance(text, str) and text.upper() in SAFE_METHODS for text in methods):
        return None
    return OutgoingKind.CALL if SENDING_METHOD.fullmatch(name) or SENDING_METHOD.fullmatch(alias) else None


def _classify_code(function: Any, owner: Any, *, has_arguments: bool) -> OutgoingKind | None:
    """Classify a function by the libraries that it uses. `owner` may be its class or instance."""
    uses = list(_uses_of(function, owner, CALL_DEPTH_MAX, set()))
    kinds = {use.kind for use in uses if use.has_library or use.has_sdk}
    if OutgoingKind.CALL in kinds:  # The mock hides whether two calls would have had the same key.
        has_key = any(IDEMPOTENCY_KEY.fullmatch(text) for use in uses for text in use.texts)
        return OutgoingKind.UNCERTAIN if has_key else OutgoingKind.CALL
    if kinds:
        return OutgoingKind.UNCERTAIN if OutgoingKind.UNCERTAIN in kinds else None
    return OutgoingKind.UNCERTAIN if has_arguments and not is_clock_or_logger(function) else None


def is_clock_or_logger(original: Any) -> bool:
    """Return whether something is one, or is a function that names nothing else."""
    if type(original) is not FunctionType or _is_in(_module_of(original), CLOCKS_AND_LOGGERS):
        return _is_in(_module_of(original), CLOCKS_AND_LOGGERS) and getattr(original, "__name__", "") != "sleep"
    names, variables = set(original.__code__.co_names), original.__globals__
    modules = [_module_of(variables[name]) for name in names if name in variables]
    has_other_name = bool(names - variables.keys() - CLOCK_AND_LOGGER_NAMES or original.__closure__)
    return bool(modules) and not has_other_name and all(_is_in(module, CLOCKS_AND_LOGGERS) for module in modules)


class _Use(NamedTuple):
    """The names and the constant texts in a function's code, and the modules of what the names refer to."""

    names: set[str]
    texts: set[str]
    modules: set[str]

    @property
    def has_library(self) -> bool:
        return any(_is_in(module, SENDING_LIBRARIES) for module in self.modules)

    @property
    def has_sdk(self) -> bool:
        return any(map(_is_in_sdk, self.modules))

    @property
    def kind(self) -> OutgoingKind | None:
        """Any dictionary has a method `get`, so that name counts only if nothing else may send."""
        may_send = self.names & {"request", "urlopen"}
        if any(map((SENDING_METHOD if self.has_library else WRITING_VERB).fullmatch, self.names - may_send)):
            return OutgoingKind.CALL
        verbs = self.names if self.has_library else self.names - {"get"}
        return None if not may_send and any(map(READING_VERB.fullmatch, verbs)) else OutgoingKind.UNCERTAIN


def _follow(original: Any, steps: Sequence[str]) -> tuple[Any, bool]:
    """Return what these steps lead to from the original, or None, and whether they pass the result of a function."""
    current = original
    for step in steps:
        if step == CALL and not inspect.isclass(current):
            return None, True
        if step != CALL and not step.startswith("__"):  # `__enter__` mostly returns its own object.
            current = inspect.getattr_static(current, step, None)
    return current, False


def _uses_of(function: Any, owner: Any, depth: int, seen: set[CodeType]) -> Iterator[_Use]:
    """Yield that of a function, and of each function that it names."""
    if inspect.ismethod(function):
        owner = function.__self__
    if issubclass(type(function), (staticmethod, classmethod)) or inspect.ismethod(function):
        function = function.__func__
    if type(function) is FunctionType:
        function = inspect.unwrap(function)
    if type(function) is not FunctionType or not depth or function.__code__ in seen:
        return
    seen.add(function.__code__)
    names = set(function.__code__.co_names)
    # A function may import a module only when it runs.
    values = [function.__globals__.get(name, sys.modules.get(name)) for name in names]
    members = [inspect.getattr_static(holder, name, None) for holder in (owner, *values) for name in names]
    used = [value for value in (*values, *members) if value is not None]
    groups = (constant if isinstance(constant, tuple) else (constant,) for constant in function.__code__.co_consts)
    texts = {text for group in groups for text in group if isinstance(text, str)}  # Keywords come as a tuple.
    yield _Use(names, texts, set(map(_module_of, used)))
    for value in used:
        module = _module_of(value)
        is_classified = _is_in(module, (*SENDING_LIBRARIES, *UNCOUNTED)) or _is_in_sdk(module)
        if not is_classified and not _is_in_standard_library(module):
            yield from _uses_of(value, owner, depth - 1, seen)


def _module_of(value: Any) -> str:
    """Return the module that defines a value, or the library from whose class it derives. This evaluates no proxy."""
    kind = type(value)
    if issubclass(kind, ModuleType):
        return str(value.__name__)
    if issubclass(kind, (staticmethod, classmethod)):
        return _module_of(value.__func__)
    if kind.__module__ == "builtins" and inspect.isroutine(value):
        return getattr(value, "__module__", None) or "builtins"
    modules = [str(base.__module__) for base in (value if issubclass(kind, type) else kind).__mro__]
    return next((module for module in modules if _is_in(module, SENDING_LIBRARIES)), modules[0])


def _is_in(module: str, packages: Sequence[str]) -> bool:
    return any(f"{module}.".startswith(f"{package}.") for package in packages)


def _is_in_standard_library(module: str) -> bool:
    path = getattr(sys.modules.get(module), "__file__", None)
    if path is None:
        return module in sys.builtin_module_names
    return str(path).startswith(inspect.__file__.removesuffix("inspect.py")) and not _is_installed(module)


def _is_installed(module: str) -> bool:
    return "-packages/" in str(getattr(sys.modules.get(module), "__file__", ""))


@cache
def _is_in_sdk(module: str) -> bool:
    """The project itself may require an HTTP library too, so only installed packages count."""
    if not _is_installed(module) or _is_in(module, UNCOUNTED):
        return False
    try:
        requirements = metadata.requires(module.partition(".")[0]) or []
    except metadata.PackageNotFoundError:
        return False
    required = (re.split(r"[^\w-]", line)[0].lower() for line in requirements if "extra" not in line)
    return any(name in HTTP_LIBRARIES for name in required)
