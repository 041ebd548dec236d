"""The status of an exploration, on a terminal and in a log."""

import os
import threading
from argparse import Namespace
from contextlib import closing

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin import status_line
from tenfold.extensions.explorer.in_process.pytest_plugin.status_line import BELOW_CURSOR, StatusLine


@pytest.fixture
def show_on(monkeypatch, pytestconfig):
    """Return what a status writes to the second of two descriptors, for some stages and details."""

    def show(descriptors, *messages, **options):
        reader, writer = descriptors
        monkeypatch.setattr(status_line, "STANDARD_ERROR", writer)
        monkeypatch.setenv("TERM", "xterm")
        monkeypatch.delenv("PYTEST_XDIST_WORKER", raising=False)
        config = Namespace(pluginmanager=pytestconfig.pluginmanager, option=Namespace(**options))
        with closing(StatusLine(config, threading.Lock())) as status:
            with status.opened():
                for message in messages:
                    status.show(*message)
            status.show("pytest may be printing now")
        os.write(writer, b"$")
        text = b""
        while not text.endswith(b"$"):
            text += os.read(reader, 4096)
        os.close(reader)
        os.close(writer)
        return text[:-1].decode()

    return show


def test_a_log_gets_a_line_at_each_stage_and_not_for_each_test(show_on):
    text = show_on(os.pipe(), ("first run", "test 1"), ("first run", "test 2"), ("exploring", "test 1"))
    assert text == "Tenfold: first run: test 1\nTenfold: exploring: test 1\n"


def test_a_terminal_gets_one_line_that_fits_is_plain_text_and_is_erased(show_on):
    text = show_on(os.openpty(), ("first run", "\x1b[2J"), ("first run", "x" * 200))
    lines = ["Tenfold: first run: ?[2J", "Tenfold: first run: ".ljust(79, "x"), ""]
    assert text == "".join(map(BELOW_CURSOR.format, lines))


def test_a_debugger_has_the_terminal_to_itself(show_on):
    assert show_on(os.openpty(), ("first run", "test 1"), usepdb=True) == ""
