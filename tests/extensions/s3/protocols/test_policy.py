"""The policy document of a browser's POST upload."""

import json
from base64 import b64encode

import pytest

from tenfold.extensions.s3.protocols.s3.errors import S3Error
from tenfold.extensions.s3.protocols.s3.policy import _parse_policy


@pytest.mark.parametrize("expiration", ["2030-13-45T00:00:00Z", "tomorrow", 7])
def test_an_expiration_that_is_no_date_is_refused(expiration):
    encoded = b64encode(json.dumps({"expiration": expiration, "conditions": []}).encode()).decode()
    with pytest.raises(S3Error, match="expiration must be an ISO 8601 time"):
        _parse_policy(encoded)
