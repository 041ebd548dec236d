"""Bucket policies, ACLs and public access blocks, for anonymous requests, named credentials and the owner."""

import json

import pytest
from botocore import UNSIGNED

from tests.extensions.s3.protocols.s3_world import (  # noqa: F401 - fixtures
    bucket_fixture,
    error_of,
    fetch,
    post_form,
    s3_fixture,
    world_fixture,
)

DENIED = "AccessDenied"


@pytest.fixture(scope="module")
def anonymous(world):
    return world.client(signature_version=UNSIGNED)


def policy(bucket, *statements):
    """Return a policy whose statements default to letting everyone read all objects. None removes an element."""
    default = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    merged = [default | statement for statement in statements]
    complete = [{name: value for name, value in statement.items() if value is not None} for statement in merged]
    return json.dumps({"Version": "2012-10-17", "Statement": complete})


def set_policy(s3, bucket, *statements):
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, *statements))


def test_nothing_is_public_by_default(world, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"data")
    for request in ("GET /", "PUT /new-bucket", "GET /B", "GET /B/k", "GET /B/absent", "PUT /B/k", "DELETE /B/k"):
        method, target = request.replace("B", bucket).split()
        assert fetch(method, world.url + target).code == DENIED, request
    assert post_form(f"{world.url}/{bucket}", {"key": "k"}).code == DENIED


def test_an_acl_publishes_one_version_and_no_copy_of_it(world, s3, anonymous, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"data", ACL="public-read")
    assert anonymous.get_object(Bucket=bucket, Key="k")["Body"].read() == b"data"
    assert error_of(anonymous.get_object, Bucket=bucket, Key="k", ResponseContentType="text/html") == "InvalidRequest"
    assert error_of(anonymous.put_object, Bucket=bucket, Key="k") == DENIED
    for target in (bucket, world.bucket("far")):
        s3.copy_object(Bucket=target, Key="by-s3", CopySource=f"{bucket}/k")
        world.run(world.blob.copy(bucket, "k", target, "by-python"))
        assert [error_of(anonymous.get_object, Bucket=target, Key=key) for key in ("by-s3", "by-python")] == [
            DENIED
        ] * 2
    s3.put_object(Bucket=bucket, Key="k", Body=b"private")
    assert error_of(anonymous.get_object, Bucket=bucket, Key="k") == DENIED
    s3.put_object_acl(Bucket=bucket, Key="k", ACL="authenticated-read")
    assert error_of(anonymous.get_object, Bucket=bucket, Key="k") == DENIED
    assert error_of(world.user()[1].get_object, Bucket=bucket, Key="k") is None


def test_a_writable_bucket_gives_no_access_to_private_objects_or_to_its_settings(world, s3, anonymous, bucket):
    other = world.bucket()
    s3.put_object(Bucket=other, Key="secret", Body=b"secret")
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    s3.put_object(Bucket=bucket, Key="private")
    assert post_form(f"{world.url}/{bucket}", {"key": "k", "acl": "public-read"}).status == 204
    assert anonymous.list_objects_v2(Bucket=bucket)["KeyCount"] == 2
    assert error_of(anonymous.copy_object, Bucket=bucket, Key="k", CopySource=f"{other}/secret") == DENIED
    assert error_of(anonymous.put_object_acl, Bucket=bucket, Key="private", ACL="public-read") == DENIED
    set_policy(s3, bucket, {"Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}*"})
    assert error_of(anonymous.copy_object, Bucket=bucket, Key="k", CopySource=f"{other}/secret") == DENIED
    assert error_of(anonymous.delete_bucket_policy, Bucket=bucket) == DENIED
    assert error_of(anonymous.put_bucket_acl, Bucket=bucket, ACL="private") == DENIED


def test_a_credential_cannot_share_what_it_does_not_administer(world, s3, bucket):
    _, writer = world.user(f"write:blob:{bucket}/")
    _, administrator = world.user(f"admin:blob:{bucket}/public/")
    writer.put_object(Bucket=bucket, Key="k", ACL="private")
    for client in (writer, administrator):
        for call in (client.put_object, client.put_object_acl, client.create_multipart_upload):
            assert error_of(call, Bucket=bucket, Key="k", ACL="public-read") == DENIED
        assert error_of(client.put_bucket_acl, Bucket=bucket, ACL="public-read") == DENIED
        assert error_of(client.put_bucket_policy, Bucket=bucket, Policy=policy(bucket, {})) == DENIED
        assert error_of(client.delete_public_access_block, Bucket=bucket) == DENIED
    form = writer.generate_presigned_post(bucket, "k", {"acl": "public-read"}, [{"acl": "public-read"}])
    assert post_form(form["url"], form["fields"]).code == DENIED
    administrator.put_object(Bucket=bucket, Key="public/k", ACL="public-read")


def test_a_policy_names_credentials_and_its_deny_overrides_their_grants(world, s3, anonymous, bucket):
    guest_arn, guest = world.user()
    writer_arn, writer = world.user("write:blob")
    denial = {"Effect": "Deny", "Principal": {"AWS": writer_arn}, "Action": "s3:Delete*"}
    set_policy(s3, bucket, {"Principal": {"AWS": guest_arn}}, denial)
    writer.put_object(Bucket=bucket, Key="k")
    assert [error_of(client.get_object, Bucket=bucket, Key="k") for client in (guest, anonymous)] == [None, DENIED]
    assert error_of(guest.put_object, Bucket=bucket, Key="k") == DENIED
    assert error_of(writer.delete_object, Bucket=bucket, Key="k") == DENIED
    assert error_of(writer.delete_objects, Bucket=bucket, Delete={"Objects": [{"Key": "k"}]}) == DENIED
    assert error_of(s3.delete_object, Bucket=bucket, Key="k") is None


def test_a_listing_shows_no_metadata_of_an_object_that_its_sender_may_not_read(world, s3, bucket):
    for key in "open", "closed":
        s3.put_object(Bucket=bucket, Key=key, Metadata={"note": f"about {key}"})
    set_policy(s3, bucket, {"Effect": "Deny", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/closed"})
    body = world.send("GET", f"/{bucket}?list-type=2&metadata=true").body
    assert b"<Key>closed</Key>" in body and b"about open" in body and b"about closed" not in body


def test_the_owner_is_denied_too_but_can_always_remove_the_policy(s3, bucket):
    insecure = {"Bool": {"aws:SecureTransport": False}}
    set_policy(
        s3, bucket, {"Effect": "Deny", "Action": "*", "Resource": f"arn:aws:s3:::{bucket}*", "Condition": insecure}
    )
    form = s3.generate_presigned_post(bucket, "k")
    assert error_of(s3.put_object, Bucket=bucket, Key="k") == post_form(form["url"], form["fields"]).code == DENIED
    s3.delete_bucket_policy(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="k")


def test_a_multipart_upload_states_its_encryption_only_at_the_start(s3, bucket):
    unencrypted = {"Null": {"s3:x-amz-server-side-encryption": "true"}}
    set_policy(s3, bucket, {"Effect": "Deny", "Action": "s3:PutObject", "Condition": unencrypted})
    upload = {"Bucket": bucket, "Key": "k"}
    assert error_of(s3.create_multipart_upload, **upload) == DENIED
    upload["UploadId"] = s3.create_multipart_upload(**upload, ServerSideEncryption="AES256")["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"data")["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})


@pytest.mark.parametrize(
    ("condition", "is_allowed"),
    [
        ({"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}, True),
        ({"NotIpAddress": {"aws:SourceIp": ["10.0.0.0/8", "127.0.0.1"]}}, False),
        ({"StringLike": {"aws:Referer": "https://example.com/*"}}, False),
        ({"StringLikeIfExists": {"aws:Referer": "https://example.com/*"}}, True),
        ({"StringEquals": {"s3:ExistingObjectTag/Public": "yes"}}, True),
        ({"StringEquals": {"s3:ExistingObjectTag/Public": "no"}}, False),
        ({"DateLessThan": {"aws:CurrentTime": "2001-01-01T00:00:00Z"}}, False),
        ({"Null": {"aws:username": "true"}, "NumericGreaterThan": {"aws:EpochTime": 1}}, True),
        ({"NumericLessThan": {"aws:SourceIp": 1}}, False),
    ],
)
def test_conditions(s3, anonymous, bucket, condition, is_allowed):
    s3.put_object(Bucket=bucket, Key="k", Tagging="Public=yes")
    set_policy(s3, bucket, {"Condition": condition})
    assert error_of(anonymous.get_object, Bucket=bucket, Key="k") == (None if is_allowed else DENIED)


@pytest.mark.parametrize(
    ("statement", "named"),
    [
        ({"Novel": 1}, "Novel"),
        ({"Action": "s3:DeleteObjects"}, "s3:DeleteObjects"),
        ({"Resource": "arn:aws:s3:::other/*"}, "other"),
        ({"Resource": "arn:aws:s3:::*/${aws:username}"}, "variable"),
        ({"Principal": {"Federated": "x"}}, "Federated"),
        ({"Principal": None, "NotPrincipal": {"AWS": "000000000000"}}, "NotPrincipal"),
        ({"Condition": {"ForAllValues:StringEquals": {"aws:Referer": "a"}}}, "ForAllValues"),
        ({"Condition": {"NumericLessThan": {"s3:TlsVersion": 1.2}}}, "s3:TlsVersion"),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "nowhere"}}}, "nowhere"),
    ],
)
def test_a_policy_that_cannot_be_enforced_is_refused_by_name(world, s3, bucket, statement, named):
    response = world.send("PUT", f"/{bucket}?policy", policy(bucket, statement).encode())
    assert response.code == "MalformedPolicy" and named in response.message
    assert error_of(s3.get_bucket_policy, Bucket=bucket) == "NoSuchBucketPolicy"


def test_requester_pays_ends_anonymous_access(s3, anonymous, bucket):
    """The S3 User Guide, "Using Requester Pays buckets": "anonymous access to that bucket is not allowed"."""
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")
    for payer, error in ("Requester", DENIED), ("BucketOwner", None):
        s3.put_bucket_request_payment(Bucket=bucket, RequestPaymentConfiguration={"Payer": payer})
        assert [error_of(client.get_object, Bucket=bucket, Key="k") for client in (anonymous, s3)] == [error, None]


def test_each_flag_of_a_public_access_block(s3, anonymous, bucket):
    def block(flag):
        s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={flag: True})
        return [key for key in ("acl", "policy") if error_of(anonymous.get_object, Bucket=bucket, Key=key) is None]

    s3.put_object(Bucket=bucket, Key="acl", ACL="public-read")
    s3.put_object(Bucket=bucket, Key="policy")
    set_policy(s3, bucket, {"Resource": f"arn:aws:s3:::{bucket}/pol?cy"})
    assert block("IgnorePublicAcls") == ["policy"]
    assert block("RestrictPublicBuckets") == ["acl"]
    assert block("BlockPublicAcls") == ["acl", "policy"]
    assert error_of(s3.put_object, Bucket=bucket, Key="k", ACL="public-read") == DENIED
    assert block("BlockPublicPolicy") == ["acl", "policy"]
    everywhere = {"Condition": {"IpAddress": {"aws:SourceIp": "0.0.0.0/0"}}}
    assert error_of(s3.put_bucket_policy, Bucket=bucket, Policy=policy(bucket, everywhere)) == DENIED
    set_policy(s3, bucket, {"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/24"}}})


def test_enforced_ownership_disables_acls(s3, anonymous, bucket):
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")
    controls = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=controls)
    assert error_of(anonymous.get_object, Bucket=bucket, Key="k") == DENIED
    assert error_of(s3.put_object, Bucket=bucket, Key="k", ACL="public-read") == "AccessControlListNotSupported"


def test_cors_rules_answer_preflights_and_mark_responses(world, s3, bucket):
    def preflight(url, origin, method="PUT", headers="X-Amz-Date, authorization"):
        requested = {"Access-Control-Request-Method": method, "Access-Control-Request-Headers": headers}
        return fetch("OPTIONS", url, headers={"Origin": origin, **requested})

    url = f"{world.url}/{bucket}/k"
    presigned = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "k"})
    page = "https://app.example.com"
    assert (preflight(url, page).status, preflight(presigned, page).status) == (403, 200)
    rule = {"AllowedOrigins": ["https://*.example.com"], "AllowedMethods": ["PUT"], "MaxAgeSeconds": 60}
    rule |= {"AllowedHeaders": ["x-amz-*", "Authorization"], "ExposeHeaders": ["ETag"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == [rule]
    allowed = preflight(url, page).headers
    assert (allowed["Access-Control-Allow-Origin"], allowed["Access-Control-Max-Age"]) == (page, "60")
    assert allowed["Access-Control-Allow-Headers"] == "x-amz-date, authorization"
    for refused in (
        preflight(presigned, "https://example.org"),
        preflight(url, page, "GET"),
        preflight(url, page, "PUT", "a"),
    ):
        assert refused.status == 403 and "Access-Control-Allow-Origin" not in refused.headers
    response = world.send("PUT", f"/{bucket}/k", b"data", {"Origin": page})
    assert (response.status, response.headers["Access-Control-Expose-Headers"]) == (200, "ETag")
    expired = fetch("PUT", presigned + "0", headers={"Origin": page})
    assert (expired.status, expired.headers["Access-Control-Allow-Origin"]) == (403, page)
    assert fetch("PUT", f"{world.open_url}/{bucket}/k", headers={"Origin": page}).status == 403


def test_get_object_alone_reveals_neither_missing_keys_nor_tags(world, s3, anonymous, bucket):
    own = world.bucket()
    _, guest = world.user(f"write:blob:{own}/")
    s3.put_object(Bucket=bucket, Key="k", Tagging="patient=17")
    copy = {"Bucket": own, "Key": "k", "CopySource": f"{bucket}/k"}

    def errors_for_a_missing_key():
        errors = {error_of(client.get_object, Bucket=bucket, Key="missing") for client in (guest, anonymous)}
        return {*errors, error_of(guest.copy_object, **copy | {"CopySource": f"{bucket}/missing"})}

    set_policy(s3, bucket, {})
    assert errors_for_a_missing_key() == {DENIED}
    assert "TagCount" not in guest.get_object(Bucket=bucket, Key="k")
    assert error_of(guest.copy_object, **copy) == DENIED
    guest.copy_object(**copy, TaggingDirective="REPLACE")
    assert s3.get_object_tagging(Bucket=own, Key="k")["TagSet"] == []

    listing = {"Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{bucket}"}
    set_policy(s3, bucket, {}, {"Action": "s3:GetObjectTagging"}, listing)
    assert errors_for_a_missing_key() == {"NoSuchKey"}
    assert guest.get_object(Bucket=bucket, Key="k")["TagCount"] == 1
    guest.copy_object(**copy)
    assert s3.get_object_tagging(Bucket=own, Key="k")["TagSet"] == [{"Key": "patient", "Value": "17"}]
