"""The manual does not say which of a call's two mistakes is reported."""

import pytest

from tenfold.chaos.selftest.sequences.conformance import Conformance, Difference, Request
from tenfold.chaos.selftest.services.blob.specification import BlobsSpecification
from tenfold.chaos.selftest.specification import Call


def put_with_a_long_key(*, has_bucket):
    specification = BlobsSpecification({"photos": 1})
    conformance = Conformance(specification)
    if has_bucket:
        conformance.check(Request("create", ["photos"], {}), Call(0, 0, None))
    not_found = {"failed": 1, "error": "CONDITION_FAILED", "type": "NotFound"}
    conformance.check(Request("put", ["photos", "k" * 1025, b""], {}), Call(0, 0, not_found))


def test_an_invalid_put_may_report_its_missing_bucket():
    put_with_a_long_key(has_bucket=False)


def test_an_invalid_put_may_not_report_an_existing_bucket_as_missing():
    with pytest.raises(Difference, match="INVALID_ARGUMENT"):
        put_with_a_long_key(has_bucket=True)
