"""The tests of a project that creates a client on import. Its own server on `localhost` plays the real service."""

import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import pytest

from tenfold.client.testing import cloud_guard

cloud_guard.CLOUD_DOMAINS = ("localhost",)
received = []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_DELETE(self):
        received.append(self.path)
        self.send_response(204)
        self.end_headers()


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
s3 = boto3.Session("own", "own", region_name="us-east-1").client(
    "s3", endpoint_url=f"http://localhost:{server.server_port}"
)


@pytest.fixture
def deletes_first():
    s3.delete_bucket(Bucket="setup")


@pytest.fixture
def deletes_last():
    yield
    s3.delete_bucket(Bucket="teardown")


def test_before():
    s3.delete_bucket(Bucket="before")


def test_on_an_open_connection(tenfold):
    with suppress(Exception):
        s3.delete_bucket(Bucket="open")


def test_on_a_new_connection(tenfold_cluster):
    socket.create_connection(("localhost", server.server_port)).close()


def test_that_asks_for_the_fixture_late(request):
    request.getfixturevalue("tenfold")
    s3.delete_bucket(Bucket="late")


def test_with_an_earlier_fixture(deletes_first, tenfold):
    pass


def test_with_a_later_teardown(deletes_last, tenfold):
    pass


def test_with_its_own_client(tenfold):
    assert boto3.client("sqs").create_queue(QueueName="jobs")


def test_after():
    s3.delete_bucket(Bucket="after")
    assert received == ["/before", "/after"]
