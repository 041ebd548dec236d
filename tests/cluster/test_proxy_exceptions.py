"""The variables that keep a cluster's clients away from an HTTP proxy."""

import os
from unittest.mock import patch
from urllib.request import proxy_bypass_environment

import pytest

from tenfold.cluster.proxy_exceptions import proxy_exceptions

ADDRESSES = ["10.0.0.1:4566", "10.0.0.1:6379", "[fd00::1]:4566"]
HOSTS = "10.0.0.1,fd00::1,localhost"
PROXY = {"HTTP_PROXY": "http://proxy.invalid"}


@pytest.mark.parametrize(
    ("own", "lower", "upper"),
    [
        (PROXY, HOSTS, HOSTS),
        ({"NO_PROXY": "a"}, f"a,{HOSTS}", f"a,{HOSTS}"),
        (PROXY | {"no_proxy": "a", "NO_PROXY": "b, localhost"}, f"a,{HOSTS}", "b, localhost,10.0.0.1,fd00::1"),
        (PROXY | {"no_proxy": "*"}, "*", "*"),
    ],
)
def test_the_users_exceptions_are_extended_once(own, lower, upper):
    with patch.dict(os.environ, own, clear=True):
        for _ in range(2):
            os.environ |= proxy_exceptions(ADDRESSES)
            assert (os.environ["no_proxy"], os.environ["NO_PROXY"]) == (lower, upper)
        assert proxy_bypass_environment("10.0.0.1:4566") and proxy_bypass_environment("bucket.localhost:4566")


def test_nothing_is_set_without_a_proxy():
    with patch.dict(os.environ, clear=True):
        assert proxy_exceptions(ADDRESSES) == {}
