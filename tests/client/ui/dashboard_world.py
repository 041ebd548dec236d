"""Runs `tenfold ui` beside a real cluster, and calls its API."""

import json
import shlex
import signal
import time
from contextlib import contextmanager
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit

import typer

from tenfold import compose
from tests.process.command import LIMIT_S, read_line, running_cluster, start_command

MARKUP = "<img src=x onerror=alert(1)>"


class RunningDashboard:
    def __init__(self, url, directory, pid):
        self.url = url
        self.directory = directory
        self.pid = pid

    def call(self, path, body=None, **parameters):
        """Return the status and the JSON document of a GET, or of a POST if there is a body."""
        url = urlsplit(self.url)
        connection = HTTPConnection(url.netloc, timeout=LIMIT_S)
        try:
            target = f"/api/{path}?{url.query}&{urlencode(parameters)}"
            connection.request("GET" if body is None else "POST", target, None if body is None else json.dumps(body))
            response = connection.getresponse()
            return response.status, json.load(response)
        finally:
            connection.close()

    def get(self, path, until=lambda document: True, **parameters):
        """Repeat a GET, as the page does, until it succeeds with a document that meets the condition."""
        deadline = time.monotonic() + LIMIT_S
        while True:
            status, document = self.call(path, **parameters)
            if status == 200 and until(document):
                return document
            assert status in (200, 503) and time.monotonic() < deadline, document
            time.sleep(0.05)

    def browse(self, service, until=lambda page: True, **query):
        """Return a page of a service, after checking that the command line accepts the commands on it."""
        page = self.get(f"services/{service}", until, **query)
        for source in page, page["empty"] or {}, *page["buttons"]:
            if source.get("command", "").startswith("tenfold "):
                parse_command(source["command"])
        return page


def rows(page, table=0):
    """Return the text of each cell of a page's table."""
    return [[cell["text"] for cell in row] for row in page["tables"][table]["rows"]]


def parse_command(command_line):
    """Parse a `tenfold` command without running it, and return its arguments by name. Raises on a usage error."""
    words = shlex.split(command_line)[1:]
    command = typer.main.get_command(compose(words))
    while hasattr(command, "commands"):
        is_bare_sql = words[0] == "--dir"
        command = command.commands["psql" if is_bare_sql else words.pop(0)]
    return command.make_context("tenfold", words).params


@contextmanager
def running_dashboard(directory, nodes, shards, *options):
    """Start a cluster and its dashboard. Afterwards, check that Ctrl-C ends the dashboard cleanly."""
    with (
        running_cluster(nodes, directory, "--shards", shards, *options),
        start_command("ui", "--no-open", "--dir", directory, cwd=directory.parent) as process,
    ):
        yield RunningDashboard(read_line(process).strip(), directory, process.pid)
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=LIMIT_S)
        assert process.returncode == 0 and b"Traceback" not in errors, errors.decode()


def make_dead_letter(client, queue, dead_letters, body):
    """Send a message and let it fail until it is in the dead-letter queue."""
    client.queue.create(queue, max_receives=1, dead_letters=dead_letters)
    client.queue.send(queue, body)
    client.queue.release(client.queue.receive(queue))
    deadline = time.monotonic() + LIMIT_S
    while not client.queue.state(dead_letters).ready:
        assert client.queue.receive(queue) is None and time.monotonic() < deadline
