"""Object Lock, and encryption with customer-provided keys."""

import os
from datetime import UTC, datetime, timedelta
from hashlib import md5

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.proto.gen.blob_pb2 import BlobOp
from tests.extensions.s3.protocols.s3_world import (  # noqa: F401 - fixtures
    bucket_fixture,
    error_of,
    fetch,
    s3_fixture,
    world_fixture,
)

DENIED = "AccessDenied"
DAY_MS = 86_400_000
KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "a" * 32}
OTHER_KEY = KEY | {"SSECustomerKey": "b" * 32}
SOURCE_KEY = {f"CopySource{name}": value for name, value in KEY.items()}


def in_days(days):
    return datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)


@pytest.fixture
def vault(world, s3):
    name = world.name()
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    return name


def put(s3, bucket, mode=None, **parameters):
    """Store a version of "k", retained for two days if there is a mode, and return the parameters that name it."""
    if mode:
        parameters |= {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": in_days(2)}
    return {"Bucket": bucket, "Key": "k", "VersionId": s3.put_object(Bucket=bucket, Key="k", **parameters)["VersionId"]}


def version_ids(s3, bucket):
    return [version["VersionId"] for version in s3.list_object_versions(Bucket=bucket).get("Versions", [])]


def test_compliance_can_only_be_extended(s3, vault):
    version = put(s3, vault, "COMPLIANCE") | {"BypassGovernanceRetention": True}
    assert error_of(s3.delete_object, **version) == DENIED
    shorter = {"Mode": "COMPLIANCE", "RetainUntilDate": in_days(1)}
    for retention in ({}, shorter, {"Mode": "GOVERNANCE", "RetainUntilDate": in_days(3)}):
        assert error_of(s3.put_object_retention, **version, Retention=retention) == DENIED
    longer = shorter | {"RetainUntilDate": in_days(3)}
    s3.put_object_retention(**version, Retention=longer)
    s3.put_object_legal_hold(Bucket=vault, Key="k", LegalHold={"Status": "OFF"})
    assert s3.get_object_retention(Bucket=vault, Key="k")["Retention"] == longer
    suspended = {"Status": "Suspended"}
    assert error_of(s3.put_bucket_versioning, Bucket=vault, VersioningConfiguration=suspended) == "InvalidBucketState"


def test_a_retention_date_keeps_its_milliseconds(s3, vault):
    # As a float, this time multiplied by 1000 is just below a whole number.
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": datetime(2039, 6, 1, microsecond=2000, tzinfo=UTC)}
    version = put(s3, vault)
    s3.put_object_retention(**version, Retention=retention)
    assert s3.get_object_retention(**version)["Retention"] == retention


def test_only_an_administrator_bypasses_governance_or_lifts_a_hold(world, s3, vault):
    _, writer = world.user("write:blob")
    governed = put(writer, vault, "GOVERNANCE")
    held = put(s3, vault, ObjectLockLegalHoldStatus="ON")
    assert error_of(writer.delete_object, **governed, BypassGovernanceRetention=True) == DENIED
    assert error_of(writer.put_object_legal_hold, **held, LegalHold={"Status": "OFF"}) == DENIED
    assert error_of(s3.delete_object, **governed) == DENIED
    targets = {"Objects": [{"Key": "k", "VersionId": version["VersionId"]} for version in (governed, held)]}
    response = s3.delete_objects(Bucket=vault, Delete=targets, BypassGovernanceRetention=True)
    assert [error["Code"] for error in response["Errors"]] == [DENIED]
    assert version_ids(s3, vault) == [held["VersionId"]]


def test_a_presigned_upload_cannot_be_turned_into_the_lifting_of_a_hold(world, s3, vault):
    held = put(s3, vault, ObjectLockLegalHoldStatus="ON")
    url = world.client(signature_version="s3").generate_presigned_url("put_object", {"Bucket": vault, "Key": "k"})
    assert fetch("PUT", f"{url}&legal-hold", b"<LegalHold><Status>OFF</Status></LegalHold>").code == DENIED
    assert s3.get_object_legal_hold(**held)["LegalHold"] == {"Status": "ON"}


def test_the_python_client_and_lifecycle_rules_wait_for_the_default_retention(world, s3, vault, monkeypatch):
    blob = world.blob
    unlocked = put(s3, vault)["VersionId"]
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}
    s3.put_object_lock_configuration(
        Bucket=vault, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    locked = world.run(blob.put(vault, "k", b"data")).version
    with pytest.raises(TenfoldError, match="retained in GOVERNANCE mode"):
        world.run(blob.delete(vault, world.run(scan_versions(blob, vault))[::-1]))
    with pytest.raises(TenfoldError, match="cannot be disabled"):
        world.run(blob.execute(BlobOp.CONFIGURE_BUCKET, vault, fields=["object_lock"]))
    world.run(blob.execute(BlobOp.SET_DESCRIPTION, vault, key="k"))
    assert version_ids(s3, vault) == [locked, unlocked]
    world.run(blob.expire(vault, after=1, older=1))
    start_ms = blob.now_ms()
    for days, remaining in ((1, [locked]), (1.5, [locked]), (3, [])):
        monkeypatch.setattr(blob, "now_ms", lambda days=days: start_ms + int(days * DAY_MS))
        world.run(blob.execute(BlobOp.EXPIRE, vault))
        assert version_ids(s3, vault) == remaining


async def scan_versions(blob, bucket):
    return [version async for version in blob.scan(bucket, versions=True)]


def test_a_copy_has_no_lock_and_a_plain_bucket_takes_none(world, s3, vault, bucket):
    put(s3, vault, "COMPLIANCE")
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{vault}/k")
    world.run(world.blob.copy(vault, "k", bucket, "k"))
    assert "ObjectLockMode" not in s3.head_object(Bucket=bucket, Key="k")
    assert error_of(s3.put_object, Bucket=bucket, Key="k", ObjectLockLegalHoldStatus="ON") == "InvalidRequest"


@pytest.mark.parametrize("size", [100, 300_000])
def test_an_object_is_stored_encrypted_and_read_only_with_its_key(world, s3, bucket, size):
    data = os.urandom(size)
    target = {"Bucket": bucket, "Key": "k"}
    assert md5(data).hexdigest() not in s3.put_object(**target, Body=data, **KEY)["ETag"]
    assert s3.get_object(**target, Range="bytes=17-", **KEY)["Body"].read() == data[17:]
    assert error_of(s3.get_object, **target) == error_of(s3.get_object, **target, **OTHER_KEY) == "InvalidRequest"
    assert error_of(s3.copy_object, Bucket=bucket, Key="copy", CopySource=target) == "InvalidRequest"
    with pytest.raises(TenfoldError, match="customer-provided key"):
        world.run(world.blob.get(bucket, "k"))

    async def stored_bytes():
        (body,) = (await world.blob.find(bucket, "k")).bodies
        return b"".join([block async for block in world.blob.bodies.read(body, 0, size)])

    assert data[:16] not in world.run(stored_bytes())


def test_parts_and_copies_change_the_key(world, s3):
    bucket = world.bucket(encrypted=True)
    s3.put_object(Bucket=bucket, Key="source", Body=b"0123456789", **KEY)
    target = {"Bucket": bucket, "Key": "k"}
    upload = target | {"UploadId": s3.create_multipart_upload(**target, **OTHER_KEY)["UploadId"]}
    assert error_of(s3.upload_part, **upload, PartNumber=1, Body=b"a", **KEY) == "InvalidRequest"
    source = {"CopySource": f"{bucket}/source", "CopySourceRange": "bytes=2-4", **SOURCE_KEY}
    etag = s3.upload_part_copy(**upload, PartNumber=1, **source, **OTHER_KEY)["CopyPartResult"]["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert s3.get_object(**target, **OTHER_KEY)["Body"].read() == b"234"
    s3.copy_object(**target, CopySource=f"{bucket}/source", **SOURCE_KEY)
    assert s3.get_object(**target)["Body"].read() == b"0123456789"
