"""Binding the request of one test to the records of another."""

import pytest

from tenfold.client.dump import Record
from tenfold.extensions.explorer.explore.races.binding import Example, bind
from tenfold.extensions.explorer.gating.http_call import HttpCall
from tenfold.extensions.explorer.gating.plan import HttpPoint, Loan
from tenfold.extensions.explorer.gating.trace import HttpRequest


def example(target, records, body=b"", route="/x", **headers):
    headers = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    call = HttpCall("POST", target, headers, body, ("web",), route)
    return Example(HttpRequest(call, HttpPoint(f"POST {route}"), 1, "web"), records)


def row(table, row_id, **fields):
    return Record("postgres", table, str(row_id), {"id": row_id, **fields})


def bound(borrowed, host, **loan):
    return bind(borrowed, host, Loan("other", **loan), host.http.call, host.records)


def members(first_id):
    return [row("members", first_id, name="ann"), row("members", first_id + 1, name="bob")]


@pytest.mark.parametrize(("has_same_record", "target"), [(False, "/members/4"), (True, "/members/3")])
def test_an_id_becomes_that_of_its_counterpart_or_of_the_record_of_a(has_same_record, target):
    borrowed, host = example("/members/7", members(6)), example("/members/3/ban", members(3))
    assert bound(borrowed, host, has_same_record=has_same_record).target == target


def test_a_value_that_still_exists_stays_as_it_was_recorded():
    assert bound(example("/members/bob", members(6)), example("/members/ann", members(3))).target == "/members/bob"


def test_equal_ids_of_two_tables_are_bound_separately_and_a_parent_is_found_through_its_child():
    borrowed = example("/lists/1/items/1", [row("lists", 1), row("items", 1, list_id=1)])
    host = example("/items/9", [row("lists", 4), row("lists", 5), row("items", 9, list_id=5)])
    assert bound(borrowed, host, has_same_record=True).target == "/lists/5/items/9"


@pytest.mark.parametrize(
    "template", ['{"item_id": %d, "quantity": 1, "state": "open"}', "item=%d&quantity=1&state=open", '{"ids": [%d]}']
)
def test_a_reference_in_a_body_is_bound_and_an_equal_quantity_or_state_is_not(template):
    borrowed = example("/cart", [row("items", 1, state="open")], (template % 1).encode(), content_length="1")
    call = bound(borrowed, example("/items/250", [row("items", 250, state="sold")]), has_same_record=True)
    assert call.body.decode() == template % 250
    assert dict(call.headers)["content-length"] == str(len(call.body))


def test_a_session_in_a_key_is_bound_within_its_cookie():
    borrowed = example("/", [Record("redis", "db0", "session:a1b2c3d4e5", "ann")], cookie="theme=dark; sid=a1b2c3d4e5")
    host = example("/", [Record("redis", "db0", key, "ann") for key in ("cart:0f0f0f0f", "session:f6a7b8c9d0")])
    assert dict(bound(borrowed, host).headers)["cookie"] == "theme=dark; sid=f6a7b8c9d0"


def test_the_session_of_a_brings_its_login_but_not_the_headers_of_its_content():
    borrowed = example("/", [], cookie="old", x_csrf="old", content_type="old", idempotency_key="old")
    host = example("/", [], authorization="new", x_csrf="new", content_type="new", idempotency_key="new")
    assert dict(bound(borrowed, host, has_same_session=True).headers) == {
        "authorization": "new",
        "x-csrf": "new",
        "content-type": "old",
        "idempotency-key": "old",
    }


def test_a_bound_value_stays_one_segment_of_the_path():
    borrowed, host = example("/tags/red", [row("tags", 1, name="red")]), example("/", [row("tags", 1, name="a/b ü?")])
    assert bound(borrowed, host).target == "/tags/a%2Fb%20%C3%BC%3F"
