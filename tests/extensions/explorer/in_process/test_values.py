"""Which returned values report a failure."""

import subprocess
from http import HTTPStatus
from types import SimpleNamespace

import pytest
import requests

from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Value
from tenfold.extensions.explorer.in_process.pytest_plugin.values import describe_value

ERRORS = {"Connection closed by server.": "ConnectionError: Connection closed by server.", "closed": "Error: closed"}


def response(status):
    result = requests.Response()
    result.status_code = status
    return result


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        (response(503), Value.ERROR_RESPONSE),
        (response(429), Value.ERROR_RESPONSE),
        (HTTPStatus.BAD_GATEWAY, Value.ERROR_RESPONSE),
        ({"statusCode": 500, "body": ""}, Value.ERROR_RESPONSE),
        (subprocess.CompletedProcess([], 1), Value.ERROR_RESPONSE),
        (response(409), Value.OTHER),
        (subprocess.CompletedProcess([], 0), Value.OTHER),
        (500, Value.OTHER),
        ({"status": 500, "response": 503, "exit_code": 1}, Value.OTHER),
        (SimpleNamespace(status_code=500, returncode=1), Value.OTHER),
        (SimpleNamespace(errors=[ConnectionError("Connection closed by server.")]), Value.ERROR),
        ({"state": "closed"}, Value.OTHER),
        (False, Value.FALSE),
        (None, Value.EMPTY),
    ],
)
def test_a_value_is_known_by_its_type_and_not_by_its_names_or_numbers(value, kind):
    assert describe_value(value, ERRORS)[0] is kind
