"""What clients resolve in the environment of a tested program. These tests read settings, and send no request."""

import os
import subprocess
import sys

import boto3
import pytest
from botocore.utils import get_environ_proxies
from psycopg.pq import Conninfo

from tenfold.client.testing.environment import ClientEnvironment, program_environment
from tenfold.cluster.remote.target import target_in_environment
from tenfold.cluster.wire.core_settings import add_core_settings, without_core_settings
from tests.client.testing import served_protocols
from tests.client.testing.served_protocols import ENDPOINT, cluster_with

own_settings = served_protocols.own_settings


def test_clients_resolve_to_the_cluster_and_the_settings_come_back():
    before = dict(os.environ)
    with ClientEnvironment(cluster_with("aws")).applied():
        session = boto3.Session()
        assert session.client("s3").meta.endpoint_url == f"http://{ENDPOINT}"
        assert session.get_credentials().get_frozen_credentials()[:3] == ("tenfold", "secret", None)
        assert get_environ_proxies(f"http://{ENDPOINT}") == get_environ_proxies("http://intranet.invalid") == {}
        assert get_environ_proxies("http://other.invalid")
        libpq = {option.keyword: option.val for option in Conninfo.get_defaults()}
        assert (libpq[b"hostaddr"], libpq[b"sslmode"]) == (None, b"prefer")
        assert target_in_environment()[:2] == (["127.0.0.1:1"], "")
    assert os.environ == before


def test_a_program_gets_the_users_grpc_settings_and_none_of_ours(monkeypatch):
    environment = {"GRPC_VERBOSITY": "DEBUG"}
    add_core_settings(environment)
    assert environment["GRPC_EXPERIMENTS"]
    monkeypatch.setattr(os, "environ", environment)
    assert {name: value for name, value in program_environment(cluster_with("redis")).items() if "GRPC" in name} == {
        "GRPC_VERBOSITY": "DEBUG"
    }


def test_importing_the_client_sets_no_variable():
    code = "import os; before = dict(os.environ); from tenfold import Client, LocalCluster; assert os.environ == before"
    subprocess.run([sys.executable, "-c", code], env=without_core_settings(os.environ), check=True)


def test_without_the_aws_services_an_sdk_has_neither_an_endpoint_nor_credentials():
    with ClientEnvironment(cluster_with("redis")).applied():
        session = boto3.Session()
        assert session.get_credentials() is None
        assert session.client("s3").meta.endpoint_url.endswith(".tenfold.invalid")


@pytest.mark.parametrize(
    ("name", "value", "is_kept"),
    [
        ("CELERY_BROKER_URL", "redis://own.invalid", False),
        ("CELERY_BROKER_URL", f"redis://{ENDPOINT}/1;redis://own.invalid", False),
        ("CELERY_BROKER_URL", f"redis://user:secret@{ENDPOINT}/1", True),
    ],
)
def test_only_variables_that_lead_elsewhere_are_hidden(monkeypatch, name, value, is_kept):
    monkeypatch.setenv(name, value)
    assert (name in program_environment(cluster_with("redis"))) == is_kept


GOOGLE_SETTINGS = """
import os, sys
sys.addaudithook(lambda event, _: event in ("socket.connect", "socket.getaddrinfo") and os._exit(3))
import gcsfs, google.auth, pytest
from gcsfs.telemetry.manager import default_usage_tracker
from google.auth.compute_engine import _metadata
from google.cloud import storage

assert _metadata._NO_GCE_CHECK and not default_usage_tracker.is_enabled()
pytest.raises(google.auth.exceptions.DefaultCredentialsError, google.auth.default)
client, files = storage.Client(), gcsfs.GCSFileSystem()
print(client.api_endpoint, type(client._credentials).__name__, files._location, files.credentials.method)
"""


@pytest.mark.long
@pytest.mark.parametrize(("protocol", "host"), [("gcs", ENDPOINT), ("redis", "gcs-is-not-served.tenfold.invalid")])
def test_google_clients_are_anonymous_and_never_resolve_to_google(tmp_path, monkeypatch, protocol, host):
    login = tmp_path / "login.json"
    login.write_text('{"type": "authorized_user", "client_id": "a", "client_secret": "b", "refresh_token": "c"}')
    (tmp_path / ".config/fsspec").mkdir(parents=True)
    (tmp_path / ".config/fsspec/own.json").write_text('{"gcs": {"endpoint_url": "http://own.invalid", "token": "own"}}')
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(login))
    for name in ("STORAGE_EMULATOR_HOST", "API_ENDPOINT_OVERRIDE", "FSSPEC_GS_ENDPOINT_URL"):
        monkeypatch.setenv(name, "http://own.invalid")
    for name in ("NO_GCE_CHECK", "GCSFS_NO_TELEMETRY"):
        monkeypatch.delenv(name)
    environment = program_environment(cluster_with(protocol))
    output = subprocess.check_output([sys.executable, "-c", GOOGLE_SETTINGS], env=environment, cwd=tmp_path, text=True)
    assert output.split() == [f"http://{host}", "AnonymousCredentials", f"http://{host}", "anon"]
