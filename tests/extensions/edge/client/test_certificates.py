"""Describing the certificates that a user adds to the edge."""

import ssl

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.security.certificates import create_authority, issue_certificate
from tenfold.extensions.edge.client.certificates import describe

VERSION_3 = bytes.fromhex("a003020102")
VERSION_6 = bytes.fromhex("a003020105")
KEY_USAGE_OID = bytes.fromhex("0603551d0f")
BASIC_CONSTRAINTS_OID = bytes.fromhex("0603551d13")


@pytest.mark.parametrize(
    ("original", "replacement"),
    [(VERSION_3, VERSION_6), (BASIC_CONSTRAINTS_OID, KEY_USAGE_OID)],
    ids=["unknown version", "duplicate extension"],
)
def test_a_malformed_certificate_is_an_invalid_argument(original, replacement):
    pair = issue_certificate(create_authority("test"), "test", ["app.localhost"], 3600)
    der = ssl.PEM_cert_to_DER_cert(pair.certificate.decode())
    with pytest.raises(TenfoldError, match=r"certificate.*malformed"):
        describe(ssl.DER_cert_to_PEM_cert(der.replace(original, replacement, 1)))
