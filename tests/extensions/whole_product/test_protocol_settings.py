"""Choosing among the extensions' protocols."""

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.protocols import SERVICE_NAMES, update_settings


def test_all_protocols_are_served_with_authentication_by_default():
    first = update_settings(None, None, None)
    assert all(map(first.serves, SERVICE_NAMES)) and first.serves("of a later version") and len(first.secret) == 32
    subset = update_settings(first, [" SQS ", "edge"], None)
    assert (subset.enabled_protocols, subset.serves("dynamodb"), subset.secret) == (
        ["aws", "edge"],
        False,
        first.secret,
    )
    assert update_settings(subset, ["none"], None).enabled_protocols == []
    without_auth = update_settings(subset, None, False)
    assert (without_auth.secret, without_auth.only) == ("", subset.only)
    assert update_settings(without_auth, None, None).secret == "", "it stays open"
    assert update_settings(without_auth, None, True).secret


def test_memcached_brings_the_protocol_that_it_runs_on():
    assert update_settings(None, ["memcached"], None).enabled_protocols == ["memcached", "redis"]


def test_an_unknown_protocol_is_named_in_the_error():
    with pytest.raises(TenfoldError, match=r"protocols: 'sqss' is not a protocol; choose from sqs, .*, none"):
        update_settings(None, ["sqss"], None)


def test_rusts_object_store_may_use_http_only_without_tls():
    settings = update_settings(None, None, None)
    assert settings.variables("aws", "h:1")["AWS_ALLOW_HTTP"] == "true"
    assert "AWS_ALLOW_HTTP" not in settings.variables("aws", "h:1", ca_file="ca.pem")


def test_aws_clients_get_the_region_under_both_names():
    """boto3 reads AWS_DEFAULT_REGION; the SDKs for Go, Java and JavaScript read only AWS_REGION."""
    variables = update_settings(None, None, None).variables("aws", "h:1")
    assert variables["AWS_REGION"] == variables["AWS_DEFAULT_REGION"] == "us-east-1"
