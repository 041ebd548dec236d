"""Which transactions keep the HTTP requests of a test from being raced, and what the advice says."""

import itertools

import pytest

from tenfold.extensions.explorer.gating.http_call import HttpCall
from tenfold.extensions.explorer.gating.plan import HttpPoint, Point, Shape
from tenfold.extensions.explorer.gating.trace import HttpRequest, Request, Trace
from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Ending
from tenfold.extensions.explorer.pytest_explore.race_obstacles import FIXTURE_TRANSACTION, obstacle_of
from tenfold.extensions.explorer.pytest_explore.recording import PROCESS, Recording
from tenfold.proto.gen.trace_pb2 import TracedRequest


def obstacle(statements_by_route, *, enclosed=()):
    """Return the obstacle of a test whose routes send these statements in transactions. Their ids count from 1."""
    trace = Trace()
    ids = itertools.count(1)
    for number, (route, statements) in enumerate(statements_by_route.items()):
        http = HttpRequest(HttpCall(*route.split(), (), b"", (PROCESS,)), HttpPoint(route), number, PROCESS)
        trace.http.append(http)
        for operation in statements:
            message = TracedRequest(
                id=next(ids),
                protocol="postgres",
                operation=operation,
                is_write=operation == "INSERT",
                in_transaction=True,
            )
            http.add(Request(PROCESS, message, Point(Shape(PROCESS, "postgres", operation))))
    return obstacle_of(Recording(trace, Ending(None), {}, frozenset(enclosed)), ignores_transaction=False)


def test_the_advice_names_the_route_that_leaves_its_writes_uncommitted():
    advice = obstacle({"POST /login": ["INSERT", "COMMIT"], "POST /orders": ["INSERT"], "GET /orders": ["SELECT"]})
    assert advice.startswith("POST /orders leaves writes uncommitted")


@pytest.mark.parametrize(
    "statements", [["INSERT", "COMMIT"], ["INSERT", "ROLLBACK"], ["SELECT"], ["INSERT", "COMMIT", "SELECT"]]
)
def test_a_request_without_an_uncommitted_write_is_no_obstacle(statements):
    assert obstacle({"POST /orders": statements}) is None


def test_a_write_within_the_transaction_of_a_fixture_is_blamed_on_the_fixture():
    assert obstacle({"POST /orders": ["INSERT"]}, enclosed=[1]) == FIXTURE_TRANSACTION
