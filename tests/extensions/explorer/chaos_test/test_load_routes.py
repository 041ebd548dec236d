"""Each request of a load is judged by itself, also if another has the same method and path."""

from types import SimpleNamespace

from tenfold.extensions.explorer.chaos_test.load_routes import describe_unproven_routes, has_expected_status
from tenfold.extensions.explorer.chaos_test.request_log import HttpRecord


def test_a_request_that_always_fails_is_not_hidden_by_another_on_its_route():
    requests = [
        SimpleNamespace(route="POST /api", statuses=statuses, variable_names=set()) for statuses in ((), (), (503,))
    ]
    load = SimpleNamespace(requests=requests, login=(), servers=["web"])
    records = [
        HttpRecord("web", "POST /api", 0, 1, status, load_position=position)
        for position, status in enumerate((200, 503, 503))
    ]
    (problem,) = describe_unproven_routes(load, records, env=())
    assert problem.startswith("POST /api (request 2) to web never succeeded")
    assert [has_expected_status(record, load) for record in records] == [False, False, True]
