"""Copying the HTTP requests of test clients, and naming their routes."""

import re
from io import BytesIO

import flask
import pytest
from werkzeug.test import EnvironBuilder

from tenfold.extensions.explorer.in_process.pytest_plugin.web.environ import WsgiRequest
from tenfold.extensions.explorer.in_process.pytest_plugin.web.routes import _with_placeholders, route_in


def wsgi_request(path, body=b"", **options):
    return WsgiRequest(EnvironBuilder(path, method="POST", data=body, **options).get_environ(), body, BytesIO)


def test_each_copy_can_read_the_whole_body():
    request = wsgi_request("/orders", b"\xff\x00")
    assert [request.new_environ(None)["wsgi.input"].read() for _ in range(2)] == [b"\xff\x00"] * 2


def test_a_recorded_request_arrives_unchanged_and_without_the_login_of_the_live_one():
    recorded = wsgi_request("/caf%C3%A9/a b?q=1%262", b"\xff", headers={"X-Token": "bob"}).describe("")
    live = wsgi_request("/other", headers={"Cookie": "user=ann"}, environ_base={"REMOTE_USER": "ann"})
    request = flask.Request(live.new_environ(recorded))
    assert (request.path, request.args["q"], request.data) == ("/café/a b", "1&2", b"\xff")
    assert (request.headers["X-Token"], request.cookies, request.remote_user) == ("bob", {}, None)


def test_a_login_outside_the_headers_makes_a_request_not_portable():
    assert wsgi_request("/", headers={"Cookie": "user=ann"}).describe("").is_portable
    assert not wsgi_request("/", environ_base={"REMOTE_USER": "ann"}).describe("").is_portable


def test_a_route_is_flasks_pattern_or_unknown():
    app = flask.Flask("shop")
    app.add_url_rule("/redeem/<code>", "redeem", methods=["POST"])
    assert [route_in(app, "POST", path) for path in ("/redeem/spring", "/other")] == ["/redeem/<code>", ""]


@pytest.mark.parametrize(
    ("pattern", "route"),
    [(r"^v1/(?P<code>(\w)+)/", "v1/<code>/"), (r"^v1/(\w+)/(x)?", "v1/<id>/"), (r"^v1/", "v1/")],
)
def test_each_outermost_group_of_a_django_pattern_is_a_placeholder(pattern, route):
    assert _with_placeholders(re.search(pattern, "v1/spring/rest")) == route
