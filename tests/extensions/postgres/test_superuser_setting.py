"""Which clusters have a superuser in Postgres."""

import msgspec
import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.sql_superuser import VARIABLE
from tenfold.cluster.protocols import ProtocolSettings


def settings_of(stored=None, **arguments):
    return LocalCluster(**arguments).launcher.choose_settings(stored)


@pytest.mark.parametrize(
    ("arguments", "variable", "expected"),
    [
        ({}, "", True),
        ({}, "0", False),
        ({"sql_superuser": False}, "1", False),
        ({"dir": "lasting"}, "", False),
        ({"dir": "lasting"}, "1", True),
        ({"dir": "lasting", "sql_superuser": True}, "0", True),
    ],
)
def test_only_a_temporary_cluster_has_one_by_default(monkeypatch, arguments, variable, expected):
    monkeypatch.setenv(VARIABLE, variable)
    settings = settings_of(**arguments)
    assert settings.has_sql_superuser == expected
    assert (b"sql_superuser" in msgspec.json.encode(settings)) == expected, "earlier releases refuse unknown fields"


@pytest.mark.parametrize("has_one", [False, True])
def test_the_choice_is_fixed_at_creation(monkeypatch, has_one):
    stored = ProtocolSettings(sql_superuser=has_one or msgspec.UNSET)
    monkeypatch.setenv(VARIABLE, str(int(not has_one)))
    assert settings_of(stored, dir="lasting").has_sql_superuser == has_one
    with pytest.raises(InvalidArgument, match="sql_superuser: is fixed"):
        settings_of(stored, dir="lasting", sql_superuser=not has_one)


def test_an_unclear_variable_is_refused(monkeypatch):
    monkeypatch.setenv(VARIABLE, "off")
    with pytest.raises(InvalidArgument, match="'off' must be 0 or 1"):
        settings_of()
