"""The variables of the extensions' clients never lead a test to another server."""

import pytest
from psycopg.pq import Conninfo

from tenfold.client.testing.environment import ClientEnvironment, program_environment
from tests.client.testing import served_protocols
from tests.client.testing.served_protocols import cluster_with

own_settings = served_protocols.own_settings


@pytest.mark.parametrize(
    ("protocol", "expected"),
    [
        ("postgres", [b"127.0.0.1", b"2", b"tenfold", b"secret", b"tenfold", b"disable"]),
        ("redis", [b"postgres-is-not-served.tenfold.invalid"]),
    ],
)
def test_libpq_never_falls_back_to_the_hosts_own_server(protocol, expected):
    with ClientEnvironment(cluster_with(protocol)).applied():
        libpq = {option.keyword: option.val for option in Conninfo.get_defaults()}
    names = (b"host", b"port", b"user", b"password", b"dbname", b"sslmode")
    assert [libpq[name] for name in names][: len(expected)] == expected


@pytest.mark.parametrize(
    ("name", "value", "is_kept"),
    [
        ("MONGODB_URI", "mongodb://own.invalid", False),
        ("KAFKA_SASL_PASSWORD", "own", False),
        ("AWS_S3_ENDPOINT", "own.invalid", False),
        ("CELERY_BROKER_URL", "sqs://", True),
        ("AWS_MAX_ATTEMPTS", "2", True),
        ("AWS_STORAGE_BUCKET_NAME", "media", True),
    ],
)
def test_only_variables_that_lead_elsewhere_are_hidden(monkeypatch, name, value, is_kept):
    monkeypatch.setenv(name, value)
    assert (name in program_environment(cluster_with("redis"))) == is_kept
