"""Read Python stacks in pytest's process: what each frame belongs to, and which of them are the user's own.

Each frame has a `Source`. The *own* frames are those of the tests and of the code under test, as opposed to clients,
pytest and the standard library. Every list of frames starts with the innermost, and ends at the test function:

    redis/connection.py   send_command   CLIENT
    redis/client.py       incrby         CLIENT
    wallet.py:20          deposit        PROJECT    own; the request's site
    test_wallet.py:8      test_deposit   TESTS      own

`senders.py` uses this to name the line that sent a request, and `observer.py` to tell a client's errors from others.
"""

from __future__ import annotations

import inspect
import linecache
import sysconfig
import traceback
from collections.abc import Iterable
from enum import Enum, auto
from functools import cache
from itertools import takewhile
from pathlib import Path
from types import CodeType, FrameType
from typing import NamedTuple

import pytest

from .messages import Origin, Site

DRIVERS = {
    "aws": ("aioboto3", "aiobotocore", "boto3", "botocore", "s3transfer"),
    "bolt": ("neo4j",),
    "cassandra": ("cassandra",),
    "elasticsearch": ("elastic_transport", "elasticsearch", "opensearchpy"),
    "kafka": ("aiokafka", "confluent_kafka", "kafka"),
    "memcached": ("pymemcache",),
    "mongodb": ("motor", "pymongo"),
    "postgres": ("aiopg", "asyncpg", "pg8000", "psycopg", "psycopg2", "psycopg_binary", "psycopg_pool"),
    "redis": ("redis", "valkey"),
    "zookeeper": ("kazoo",),
}
"""The client packages of each protocol."""
ORMS = ("django", "sqlalchemy", "sqlmodel")
TRANSPORTS = ("aiohttp", "anyio", "gevent", "grpc", "httpcore", "httpx", "requests", "responses", "urllib3")
"""General network packages. A test may be waiting in one for its web application, and not for a store."""
CLIENT_PACKAGES = frozenset({*(name for names in DRIVERS.values() for name in names), *ORMS, *TRANSPORTS})
"""Packages that send requests for their callers, and so are never a call site."""
RUNNER_MODULES = ("_pytest.", "pluggy.", "pytest_asyncio.", "anyio.pytest_plugin", "execnet.", "xdist.")
STANDARD_LIBRARY = (sysconfig.get_path("stdlib"), "<")
"""How the file names of Python's own code begin. A frozen module has one like `<frozen os>`."""
TEST_FILES = ("test_*.py", "*_test.py", "tests.py", "conftest.py", "tests/__init__.py")
OWN_PACKAGE = __name__.rpartition(".pytest_plugin.")[0]
"""Tenfold's in-process code has two names, depending on whether Tenfold is installed beside pytest."""
WEB_ADAPTERS = f"{Path(__file__).with_name('web')}/"
"""How the file names of the code begin that stands between a test client and the application."""
TEST_CLIENT_FILES = ("webtest/", "django_webtest/")
"""These test clients wrap the application, and so have frames within its HTTP requests too."""


class TimedOut(BaseException):
    """Interrupts a test that hangs after a fault."""


class Source(Enum):
    """What the code of a frame belongs to."""

    PYTHON = auto()
    """The standard library, and this plugin."""
    RUNNER = auto()
    """pytest, and the plugins through which it calls a test."""
    CLIENT = auto()
    LIBRARY = auto()
    """Any other installed package. It may be the code under test, as a job queue can be."""
    PROJECT = auto()
    TESTS = auto()


APPLICATION = (Source.LIBRARY, Source.PROJECT)
OWN_CODE = (*APPLICATION, Source.TESTS)


class Frame(NamedTuple):
    source: Source
    site: Site
    is_test_function: bool
    filename: str

    @property
    def text(self) -> str:
        return linecache.getline(self.filename, self.site.line).strip()


@cache
def _classify(filename: str, module: str, root: Path) -> tuple[Source, str]:
    """Return what a file belongs to, and its path for reports. That of a client is just its package."""
    _, is_installed, installed_path = filename.rpartition("-packages/")  # site-packages or dist-packages
    package = module.partition(".")[0]
    if module.startswith(RUNNER_MODULES):
        return Source.RUNNER, filename
    # site-packages lies within the folder of the standard library.
    is_standard = filename.startswith(STANDARD_LIBRARY) and not is_installed
    if is_standard or module.startswith(f"{OWN_PACKAGE}."):
        return Source.PYTHON, filename
    path = Path(filename)
    # In the repository of a client library, that library is the code under test.
    is_in_project = not is_installed and path.is_relative_to(root)
    if package == "tenfold" or (package in CLIENT_PACKAGES and not is_in_project):
        return Source.CLIENT, package
    if is_installed:
        return Source.LIBRARY, installed_path
    source = Source.TESTS if any(map(path.match, TEST_FILES)) else Source.PROJECT
    return source, str(path.relative_to(root)) if is_in_project else filename


class Stacks:
    """Interprets the stacks of a test."""

    def __init__(self, item: pytest.Function) -> None:
        self.test_code = getattr(inspect.unwrap(item.function), "__code__", None)
        self.origins: dict[tuple[int, int], Origin | None] = {}
        """What `senders.py` has made of each stack, by its `fingerprint` and its thread."""
        self._root = item.config.rootpath
        self._test_file = str(item.path)
        self._files: dict[str, tuple[Source, str]] = {}
        self._codes: dict[int, CodeType] = {}  # by their ids, which no other code can get while they are here

    def classify(self, frame: FrameType) -> tuple[Source, str]:
        """Return what a frame's code belongs to, and its path for reports. A traced run calls this for every call."""
        filename = frame.f_code.co_filename
        known = self._files.get(filename)
        if known is None:
            source, path = _classify(filename, str(frame.f_globals.get("__name__")), self._root)
            # The file of this test counts as a file of tests, whatever its name.
            is_of_tests = filename == self._test_file or filename == getattr(self.test_code, "co_filename", None)
            known = self._files[filename] = (Source.TESTS if is_of_tests else source, path)
        return known

    def describe(self, frame: FrameType, line: int) -> Frame:
        code = frame.f_code
        source, path = self.classify(frame)
        function = getattr(code, "co_qualname", code.co_name)  # The qualified name needs Python 3.11.
        return Frame(source, Site(path, line or 0, function), code is self.test_code, code.co_filename)

    def describe_stack(self, stack: Iterable[tuple[FrameType, int]]) -> list[Frame]:
        """Describe a stack up to the test function."""
        frames = []
        for frame, line in stack:
            frames.append(self.describe(frame, line))
            if frames[-1].is_test_function:
                break
        return frames

    def fingerprint(self, innermost: FrameType) -> int:
        """Return a hash of the instructions at which a stack stands. It takes a tenth of the time of describing it."""
        places: list[int] = []
        frame: FrameType | None = innermost
        while frame is not None:
            code = frame.f_code
            self._codes[id(code)] = code
            places += (id(code), frame.f_lasti)
            frame = None if code is self.test_code else frame.f_back
        return hash(tuple(places))

    def forget_stacks(self) -> None:
        self.origins.clear()
        self._codes.clear()

    def describe_callers(self, innermost: FrameType) -> list[Frame]:
        """Like `describe_stack`, but one frame stands for a series within one client. An ORM has hundreds."""
        frames = []
        previous = None
        frame: FrameType | None = innermost
        while frame is not None:
            kind = self.classify(frame)
            if kind[0] is not Source.CLIENT or kind != previous:
                frames.append(self.describe(frame, frame.f_lineno))
            previous = kind
            frame = None if frame.f_code is self.test_code else frame.f_back
        return frames

    def frames_of(self, error: BaseException) -> list[Frame]:
        """Return the frames that an exception has passed so far."""
        return self.describe_stack(reversed(list(traceback.walk_tb(error.__traceback__))))

    def format_failure(self, error: BaseException) -> str:
        """Return a traceback from the test function on. pytest's own parses each file, which can take a second."""
        depth = len(self.frames_of(error))
        return "".join(traceback.format_exception(type(error), error, error.__traceback__, limit=-depth, chain=False))


def own_frames(frames: list[Frame]) -> list[Frame]:
    """Return the frames of the tests and of the code under test."""
    inside_runner = takewhile(lambda frame: frame.source is not Source.RUNNER, frames)
    shown = [frame for frame in inside_runner if frame.source is not Source.PYTHON]
    return [frame for frame in _without_spies(shown) if frame.source is not Source.CLIENT]


def own_callers(frames: list[Frame], callers: list[Frame]) -> tuple[Site, ...]:
    """Return `Origin.own_callers`. `callers` are among the `frames` of a stack."""
    within_request = set(takewhile(lambda frame: not frame.filename.startswith(WEB_ADAPTERS), frames))
    inner = [
        frame for frame in callers if frame in within_request and not frame.site.path.startswith(TEST_CLIENT_FILES)
    ]
    in_project = [frame for frame in inner if frame.source is Source.PROJECT]
    return tuple(frame.site for frame in in_project or inner)


def _without_spies(frames: list[Frame]) -> list[Frame]:
    """Drop the functions with which a test has wrapped a part of a client that the code under test has called.

    Such a spy is a frame of the tests between two frames of one client. It must not be taken for the sender.
    """
    below_application = list(takewhile(lambda frame: frame.source not in APPLICATION, frames))
    if not below_application or len(below_application) == len(frames):
        return frames
    innermost, outermost = below_application[0], below_application[-1]
    are_clients = innermost.source is Source.CLIENT and outermost.source is Source.CLIENT
    if are_clients and innermost.site.path == outermost.site.path:
        return frames[len(below_application) :]
    return frames


def is_in_client(frames: list[Frame]) -> bool:
    """Return whether the innermost frame, apart from those of Python and pytest, is a client's."""
    sources = (frame.source for frame in frames if frame.source not in (Source.PYTHON, Source.RUNNER))
    return next(sources, None) is Source.CLIENT
