"""A stand-in for a cluster that serves one protocol, and a user who has settings for other servers."""

from types import SimpleNamespace

import pytest

from tenfold.cluster.protocols import ProtocolSettings

ENDPOINT = "127.0.0.1:2"


def cluster_with(protocol):
    return SimpleNamespace(
        directory=None,
        addresses={"n1": "127.0.0.1:1"},
        endpoints=lambda: ({protocol: ENDPOINT}, {}),
        env=lambda: ProtocolSettings(secret="secret").variables(protocol, ENDPOINT),
    )


@pytest.fixture(autouse=True)
def own_settings(tmp_path, monkeypatch):
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text("[default]\nignore_configured_endpoint_urls = true\n")
    keys = "aws_access_key_id = own\naws_secret_access_key = own\n"
    (tmp_path / ".aws/credentials").write_text(f"[default]\n{keys}")
    (tmp_path / ".boto").write_text(f"[Credentials]\n{keys}")
    variables = {
        "HOME": str(tmp_path),
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL_S3": "http://own.invalid",
        "AWS_SESSION_TOKEN": "own",
        "HTTP_PROXY": "http://proxy.invalid",
        "no_proxy": "intranet.invalid",
        "PGHOSTADDR": "127.0.0.99",
        "PGSSLMODE": "require",
        "TENFOLD_ADDRESS": "own.invalid:7400",
        "TENFOLD_TOKEN": "own",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
