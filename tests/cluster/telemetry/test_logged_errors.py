"""A node logs an outage as one line, and a bug with its traceback."""

import ast
import errno
import re

import pytest

from tenfold.cluster.errors import Code, TenfoldError, invalid, not_found
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.telemetry.logged_errors import add_error_code, error_fields
from tests.node.node_source import node_files

CAUSED_BY_INPUT = {"cannot describe a request", "cannot parse request", "rebuilding the index"}
"""The messages of handlers for libraries that raise anything for a malformed request or a damaged file."""


class HandlerNotFound(TenfoldError):
    """It is only named like a NotFound."""


@pytest.mark.parametrize(
    ("error", "has_traceback"),
    [
        (KeyError(1), True),
        (TenfoldError(Code.INTERNAL), True),
        (invalid("key", "is empty"), True),
        (invalid("op", "kind 9 is unknown to this node"), True),
        (HandlerNotFound(Code.INTERNAL), True),
        (not_found("no such table", Code.INVALID_ARGUMENT), False),
        (TenfoldError(Code.NOT_LEADER), False),
        (TenfoldError(Code.VERSION_MISMATCH), False),
        (ChannelBroken("reset"), False),
        (TimeoutError(), False),
        (OSError(errno.ECONNRESET, "reset"), False),
        (OSError(errno.ENOENT, "a Unix socket is missing"), False),
        (OSError(errno.ENOSPC, "full", "chunks/1"), False),
        (OSError(errno.ENOENT, "missing", "chunks/1"), True),
        (OSError(errno.EMFILE, "too many open files"), True),
        (ValueError("named by the handler"), False),
    ],
)
def test_only_a_bug_has_a_traceback(error, has_traceback):
    assert ("exc_info" in error_fields(error, ValueError)) is has_traceback


def test_a_traceback_is_logged_with_its_code():
    assert add_error_code(None, "error", {"exc_info": TenfoldError(Code.INTERNAL)})["code"] == "INTERNAL"
    assert "code" not in add_error_code(None, "error", {"exc_info": KeyError()})
    try:
        raise TenfoldError(Code.NOT_LEADER)
    except TenfoldError:
        assert add_error_code(None, "error", {"exc_info": True})["code"] == "NOT_LEADER"


def hides_traceback(handler):
    if not {"Exception", "BaseException"} & {getattr(part, "id", "") for part in ast.walk(handler.type)}:
        return False
    source = ast.unparse(handler)
    return "log." in source and not any(
        sign in source for sign in ("exc_info", "log.exception", "error_fields", *CAUSED_BY_INPUT)
    )


@pytest.mark.long
def test_no_handler_of_every_exception_logs_it_without_a_traceback():
    assert not [
        f"{path}:{part.lineno}"
        for path in node_files()
        if re.search("except .*Exception", source := path.read_text())
        for part in ast.walk(ast.parse(source))
        if isinstance(part, ast.ExceptHandler) and hides_traceback(part)
    ]
