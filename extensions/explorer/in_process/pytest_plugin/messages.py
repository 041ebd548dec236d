"""What pytest's process and the explorer's process send to each other, as lines of JSON.

On the control connection, pytest sends a request. The explorer answers with any number of commands, and then with
`Done` or `Refused`. On the probe connection, a `Probe` gets an `Origin`, and a `Recall` gets `Recalled`. `Interrupt`
and `Progress` have no answer.

An observation gives its time as `after_request`: the number of requests that the test's body had sent by then. A `step`
counts the lines that the test function has begun. Both count from 1, and steps are known only in reruns.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, NamedTuple

ONLY_FIXTURE_SENDS = "only a fixture sends this request; add a test that sends it itself"
"""Why a test has not judged a route. It holds for the suite only if no other test sends that request."""
REPLY_BYTES_MAX = 1 << 16
"""So much of a response is searched for one-time values."""
SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
LAUNCH_VARIABLE = "TENFOLD_LAUNCH"


class Launch(NamedTuple):
    """What `tenfold pytest` passes to pytest's process in `LAUNCH_VARIABLE`."""

    python: str
    """Tenfold's own interpreter."""
    python_path: str
    command: list[str]
    """The words that start pytest in the same way again."""


# -- pytest's requests -------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Start:
    """Validate the options, which are as they were typed, and start a cluster. The result is a `Cluster`.

    The answer may also be `Restart`.
    """

    budget: str | None
    timeout: str | None
    faults: str | None
    accepted: str | None
    replay: str | None
    aws_fallback: str | None
    standard_ports: bool
    isolate: bool
    port: list[str] | None
    allow_host_servers: bool
    worker_count: int
    """The number of xdist's workers, or 0."""
    restart_obstacle: str | None
    """Why pytest's process could not follow a `Restart`."""
    pytest_command: list[str]
    """The start of the command that replays a finding."""
    redelivered: list[str] | None = None


@dataclass(frozen=True)
class CheckFaults:
    """Validate the faults that a marker names."""

    faults: str


@dataclass(frozen=True)
class WarmUp:
    """Start these protocols, so that the first test is as fast as the others."""

    protocols: list[str]
    waits_for_postgres: bool = True
    """Whether the answer comes only once Postgres accepts connections, which takes seconds."""


@dataclass(frozen=True)
class Case:
    """Give this test its ordinary run. The result is its `CaseResult`, or None if it is explored later."""

    node_id: str
    path: str
    directory: str
    """For the results of all tests."""
    is_enabled: bool
    is_marked: bool
    faults: str | None
    strict: bool
    test_count: int = 0
    """How many tests this process will run, or 0 if that is unknown, as in a worker of xdist."""


@dataclass(frozen=True)
class Leave:
    """Tear down all fixtures and restore the initial data, because a test is about to run without the explorer."""


@dataclass(frozen=True)
class KeepData:
    """After `Leave`: begin all further runs with the present data."""


@dataclass(frozen=True)
class Explore:
    """Explore the tests that have no result yet. The result lists their `CaseResult`s."""

    has_time: bool


@dataclass(frozen=True)
class Stop:
    """End an `Explore` early. It may be sent in place of any answer."""


# -- the explorer's commands and answers -------------------------------------------------------------------------------


@dataclass(frozen=True)
class Release:
    """Tear down the fixtures that `test` does not share, and all up to `scope`. The answer is `Released`."""

    test: str | None
    scope: str


@dataclass(frozen=True)
class RunTest:
    """Run a test. pytest sends each `PhaseChange` and `Checkpoint` and waits for `Continue`, then the `Ending`."""

    test: str
    is_rerun: bool
    has_short_backoff: bool
    checkpoints: list[int]
    """The steps to announce."""
    is_observed: bool = False
    """Whether the body is traced, which is slow, and needed only to judge the failure of a rerun."""
    commits: bool = False
    """Whether Django's TestCase leaves out its transactions."""


@dataclass(frozen=True)
class RepeatSetup:
    """Run the setup command again, because its data could not be saved. The answer is `Continue`."""


@dataclass(frozen=True)
class Continue:
    pass


@dataclass(frozen=True)
class Done:
    result: Any = None


@dataclass(frozen=True)
class Refused:
    reason: str


@dataclass(frozen=True)
class Restart:
    """Start pytest again behind these words, which create a network namespace. No cluster has been started."""

    prefix: list[str]


@dataclass(frozen=True)
class Cluster:
    directory: str
    variables: dict[str, str | None]
    """The changes to the environment. None removes a variable."""
    ports: dict[str, int]
    """By protocol, for those that are served."""
    standard_ports: dict[str, int]
    own_ports: list[int]
    """Those of the protocols and of the node."""
    aws_services: list[str]
    replayed_tests: list[str]
    notes: list[str]
    worker_prefix: list[str] = field(default_factory=list)
    """The words that start a worker of xdist in a namespace of its own, if the suite is isolated."""


class CaseStatus(str, Enum):
    """What became of a test. The values appear in report.json and in JUnit's properties."""

    EXPLORED = "explored"
    REPRODUCED = "reproduced"
    """It failed under the plan of a replay."""
    SHARED = "shared"
    """Other tests have covered all its plans."""
    SPARED = "spared"
    """It sent requests, but none of the chosen faults applies to them."""
    NO_REQUESTS = "no_requests"
    NOT_PASSED = "not_passed"
    """Its ordinary run failed or was skipped."""
    EXCLUDED = "excluded"
    """A marker leaves it out, or it injects faults itself."""
    NO_TIME = "no_time"
    UNREPEATABLE = "unrepeatable"
    """It failed when it ran again without a fault, or a replay never reached its fault."""


@dataclass
class CaseResult:
    """The result for one test. It travels as JSON in a report of the test, which xdist passes on."""

    test: str
    status: CaseStatus
    reason: str = ""
    runs: int = 1
    planned: int = 0
    tried: int = 0
    gave_up: int = 0
    judged: int = 0
    complete: bool = True
    first_round_complete: bool = True
    """False if the budget ended before each fault had been tried at the first call of each kind."""
    findings: list[dict[str, Any]] = field(default_factory=list)
    warnings: list[dict[str, Any]] = field(default_factory=list)
    """They have the fields of findings."""
    harmless_races: list[dict[str, Any]] = field(default_factory=list)
    unjudged_races: dict[str, str] = field(default_factory=dict)
    """By route, why its races could not be judged, and what to change."""
    routes: dict[str, bool] = field(default_factory=dict)
    """Whether this test has judged a race of each of its routes that write."""
    route_pairs: list[dict[str, Any]] = field(default_factory=list)
    """For two conflicting `routes`, the plans that were `judged`, whether it is `complete`, and a `reason` for none."""
    tried_routes: list[str] = field(default_factory=list)
    """The routes within which this test has run a plan of any kind."""
    redelivered: list[str] = field(default_factory=list)
    """The patterns of --redelivered that match one of its requests."""
    signed_routes: dict[str, str] = field(default_factory=dict)
    """The signature header of each other route that looks like a webhook."""
    has_met_other_user: dict[str, bool] = field(default_factory=dict)
    """As in `Exploration`."""
    accepted: dict[str, str] = field(default_factory=dict)
    excused: list[dict[str, Any]] = field(default_factory=list)
    half_done: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    sites: dict[str, bool] = field(default_factory=dict)
    """Whether a plan of this test has disturbed each of its request sites."""
    hides_commits: bool = False
    report: str = ""
    failure: str = ""
    """The text with which the test fails."""

    def __post_init__(self) -> None:
        self.status = CaseStatus(self.status)  # JSON has only its value.


# -- pytest's answers --------------------------------------------------------------------------------------------------

SCOPES = ("function", "class", "module", "package", "session")


@dataclass(frozen=True)
class Released:
    fixtures: list[int]
    """The numbers of the shared fixtures that are still set up. A shared fixture has a wider scope than a function."""


class Phase(str, Enum):
    FIXTURE = "fixture"
    SHARED_FIXTURE = "shared fixture"
    BODY = "body"
    TEARDOWN = "teardown"


@dataclass(frozen=True)
class PhaseChange:
    phase: Phase
    finished_fixture: int = 0
    """The number of the shared fixture whose setup has just ended, if any."""


@dataclass(frozen=True)
class Checkpoint:
    step: int
    """The step that is about to begin."""


class Site(NamedTuple):
    path: str
    line: int
    function: str


class Layer(str, Enum):
    """The kind of code that called the client library."""

    TEST = "test"
    HELPER = "helper"
    """Another function in a file of tests."""
    APPLICATION = "application"


@dataclass(frozen=True)
class Probe:
    """Ask who has sent the request that is waiting at the gate."""

    port: int
    number: int
    is_from_child: bool = False


@dataclass(frozen=True)
class Recall:
    """Ask who has sent requests that did not wait. Each has its client's port, and its time on CLOCK_MONOTONIC."""

    ports: list[int]
    times_s: list[float]


@dataclass(frozen=True)
class Interrupt:
    pass


@dataclass(frozen=True)
class Progress:
    """What `StatusLine` is to show."""

    stage: str
    detail: str


@dataclass(frozen=True)
class Origin:
    """Where a request came from. The defaults stand for an unknown place."""

    layer: Layer = Layer.APPLICATION
    site: Site | None = None
    """The innermost of the callers that belongs to the project."""
    context: str = ""
    """The text of its line and the names of its callers."""
    callers: tuple[Site, ...] = ()
    """The stack within the layer, from the inside out."""
    thread: int = 0
    number: int = 0
    step: int = 0
    is_awaited: bool = False
    """Whether its thread only runs functions for which an event loop waits."""
    is_from_child: bool = False
    """Whether another process than pytest's has sent it. Its place is then unknown."""
    is_from_other_thread: bool = False
    """Whether it is known to come from another thread than the test's."""
    own_callers: tuple[Site, ...] = ()
    """Those of the callers that the user can change, or all if there is none. Within an HTTP request, the code that
    has called the test client is left out."""
    is_logged: bool = False
    """Whether the writes to its connection are logged, so that `Recall` can name the senders of further requests."""


@dataclass(frozen=True)
class Recalled:
    origins: list[Origin]
    """Each occurs once."""
    indexes: list[int]
    """For each request, the place of its origin among those."""


@dataclass(frozen=True)
class ClientError:
    """An exception that came out of a client library."""

    text: str
    """Its type and its whole message."""
    site: Site | None
    """The line that had called the library."""
    after_request: int
    step: int
    has_reached_test: bool = False
    """Whether it, or an exception that it caused, came to the test function."""
    has_ended_thread: bool = False
    was_caught_by_helper: bool = False
    """Whether it came to another function in a file of tests, which then returned as usual."""


class Value(str, Enum):
    """The kind of value that a call returned."""

    ERROR_RESPONSE = "error response"
    """An HTTP response with a status of 429 or 5xx, or a process that has exited with an error."""
    ERROR = "error"
    """Data that contains a client's error or its whole message."""
    FALSE = "False"
    EMPTY = "nothing"
    OTHER = "other"


@dataclass(frozen=True)
class Return:
    """A call from the tests that sent requests and then returned."""

    function: str
    is_application: bool
    first_request: int
    after_request: int
    """It returned after the request with this number, which is therefore the last one that it can have sent."""
    step: int
    value: Value
    detail: str = ""
    """The status or the exit code, or the `text` of the error."""


class Failed(str, Enum):
    """How a test failed."""

    CHECK = "check"
    """An assertion failed, or a line of the test function raised the exception itself."""
    CLIENT = "client"
    RAISED = "raised"
    """The code under test raised the exception on purpose."""
    CRASH = "crash"
    """Any other exception, such as a TypeError."""
    TIMEOUT = "timeout"


@dataclass(frozen=True)
class Raised:
    """The exception that failed a test."""

    message: str
    how: Failed = Failed.CHECK
    client_errors: tuple[str, ...] = ()
    """The `text` of each client's error among it and its causes."""
    test_line: int = 0
    after_request: int = 0
    step: int = 0
    """0 if the body did not raise it."""


class RaceObstacle(str, Enum):
    """Why the HTTP requests of a test cannot be raced. pytest_explore/race_obstacles.py has the advice for each."""

    SQLITE_IN_DJANGO = "SQLite in Django"
    SQLITE_IN_SQLALCHEMY = "SQLite in SQLAlchemy"
    SQLITE = "SQLite"
    CONCURRENT_REQUESTS = "concurrent requests"
    STREAMED_REQUEST = "streamed request"
    GREEN_THREADS = "green threads"
    OTHER_EVENT_LOOP = "other event loop"
    SENT_BY_FIXTURE = "sent by a fixture"
    UNKNOWN_CLIENT = "unknown client"
    ASYNC_VIEW = "async view"


@dataclass(frozen=True)
class UnracedRequest:
    """An HTTP request that has reached the application without being submitted, so that no copy can be sent."""

    method: str
    path: str
    route: str
    """The framework's pattern for the path, or "" if that is unknown."""
    obstacle: RaceObstacle


@dataclass(frozen=True)
class Ending:
    """How a run ended, and what was observed in its body."""

    raised: Raised | None = None
    is_skipped: bool = False
    output: str = ""
    client_errors: tuple[ClientError, ...] = ()
    returns: tuple[Return, ...] = ()
    counts: tuple[Site, ...] = ()
    """The lines that returned an integer from a function that had sent requests."""
    child_error: str = ""
    """A client's error that has ended a process of `multiprocessing`."""
    race_obstacles: tuple[RaceObstacle, ...] = ()
    unraced_requests: tuple[UnracedRequest, ...] = ()
    can_commit: bool = False
    """Whether it ran within a transaction of Django's TestCase that a rerun could leave out."""


# -- HTTP requests, within the body of a test; web/http_run.py shows their order ---------------------------------------


@dataclass(frozen=True)
class HttpSubmitted:
    """A test client is about to send this request. The answer is `SendHttp` or `StopBody`."""

    method: str
    target: str
    headers: list[tuple[str, str]]
    body: str
    """Decoded as Latin-1, which keeps every byte."""
    route: str
    """The framework's pattern for the path, or "" if that is unknown."""
    is_portable: bool
    """Whether these fields describe it fully. If not, another run sends it with the login of its own request."""
    replacements: list[str] = field(default_factory=list)
    """The names of what the test has mocked or overridden by now."""


@dataclass
class SendHttp:
    """Run the submitted request, or one of a pair in its place. pytest sends `HttpEnded` when that has ended."""

    number: int
    is_ordinary: bool
    """If so, the test gets the response, and the answer to `HttpEnded` is `Continue`."""
    recorded: HttpSubmitted | None = None
    """A request of an earlier run, to be sent instead of a copy."""
    is_borrowed: bool = False
    """Whether that was a run of another test."""
    is_second: bool = False
    """Whether the other request of its pair has begun."""

    def __post_init__(self) -> None:
        if isinstance(self.recorded, dict):  # as JSON has it
            self.recorded = HttpSubmitted(**self.recorded)


class OutgoingKind(str, Enum):
    MAIL = "mail"
    CALL = "call"
    TASK = "task"
    UNCERTAIN = "uncertain"
    """The call of a mock that may stand for a service, or for a local function."""


class Outgoing(NamedTuple):
    """Something that a request has sent out of the application."""

    kind: OutgoingKind
    name: str
    """The method and the host, the task, or what the mock replaces."""
    idempotency_key: str = ""


@dataclass(frozen=True)
class HttpEnded:
    number: int
    status: int
    error: str = ""
    """For a request of a pair, the exception that has come out of its view."""
    body: str = ""
    """For such a request, the beginning of its response."""
    outgoing: list[Outgoing] = field(default_factory=list)


@dataclass(frozen=True)
class HttpStreaming:
    """The test begins or stops to read the response of an ended request. The answer is `Continue`."""

    number: int
    is_running: bool


@dataclass(frozen=True)
class StopBody:
    """The pair has ended, and the rest of the test is not needed."""


def encode(message: Any) -> bytes:
    return json.dumps([type(message).__name__, message], default=vars).encode() + b"\n"


def parse(line: bytes) -> tuple[type[Any], dict[str, Any]]:
    """Return the class of an encoded message and its fields. Nested values are left as JSON has them."""
    name, fields = json.loads(line)
    return globals()[name], fields
