"""Requests that botocore signs are accepted, and a presigned URL or a form allows nothing beyond what was signed."""

import hmac
import json
import time
from base64 import b64encode
from email.utils import formatdate

import pytest
from botocore.auth import HmacV1Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest

from tenfold.cluster.formats.http_conditions import http_date
from tests.extensions.s3.protocols.s3_world import (  # noqa: F401 - fixtures
    CREDENTIALS,
    Signer,
    bucket_fixture,
    error_of,
    fetch,
    post_form,
    s3_fixture,
    world_fixture,
)


@pytest.mark.parametrize("signer", [Signer, S3SigV4QueryAuth, HmacV1Auth])
def test_query_parameters_are_sorted_by_name(world, bucket, signer):
    if signer is HmacV1Auth:
        response = world.send("PUT", f"/{bucket}/k", b"", {"x-amz-meta-file": "a", "x-amz-meta-file-name": "b"}, signer)
    else:
        response = world.send("PUT", f"/{bucket}/k?x-amz-meta-file=a&x-amz-meta-file-name=b", signer=signer)
    assert response.status == 200
    assert world.s3.head_object(Bucket=bucket, Key="k")["Metadata"] == {"file": "a", "file-name": "b"}


def test_a_plus_in_the_query_is_signed_as_a_space(world, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a b")
    request = AWSRequest("GET", f"{world.url}/{bucket}", params={"prefix": "a b"})
    Signer(CREDENTIALS, "s3", "us-east-1").add_auth(request)
    response = fetch("GET", f"{world.url}/{bucket}?prefix=a+b", headers=dict(request.headers))
    assert b"<Key>a b</Key>" in response.body


def test_a_plus_in_the_path_is_a_space_and_is_signed_as_one(world, s3, bucket):
    def fetch_with_plus(signed_key):
        request = AWSRequest("GET", f"{world.url}/{bucket}/{signed_key}")
        S3SigV4QueryAuth(CREDENTIALS, "s3", "us-east-1").add_auth(request)
        return fetch("GET", request.url.replace(signed_key, "a+b"))

    for key in ("a b", "a+b"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    assert fetch_with_plus("a%20b").body == b"a b"
    assert fetch_with_plus("a%2Bb").code == "SignatureDoesNotMatch"


def test_the_date_header_may_replace_x_amz_date(world, bucket):
    assert world.send("GET", f"/{bucket}", headers={"Date": formatdate()}).status == 200


def test_a_date_without_a_zone_is_in_utc(new_york):
    assert http_date("Thu, 01 Jan 1970 00:00:07 -0000") == 7


@pytest.fixture
def new_york(monkeypatch):
    monkeypatch.setenv("TZ", "EST5")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def test_version_2_in_the_header(world, bucket):
    s3 = world.client(signature_version="s3")
    s3.put_object(Bucket=bucket, Key="a ü", Body=b"data", ContentType="text/plain")
    assert s3.list_objects(Bucket=bucket)["Contents"][0]["Key"] == "a ü"
    request = AWSRequest("GET", f"{world.url}/{bucket}/a")
    HmacV1Auth(CREDENTIALS).add_auth(request)
    assert fetch("DELETE", request.url, headers=dict(request.headers)).code == "SignatureDoesNotMatch"
    old = dict(request.headers) | {"Date": formatdate(0, usegmt=True)}
    assert fetch("GET", request.url, headers=old).code == "RequestTimeTooSkewed"


@pytest.mark.parametrize(
    ("code", "query", "authorization"),
    [
        ("AuthorizationHeaderMalformed", "", "AWS4-HMAC-SHA256 nonsense"),
        ("AuthorizationHeaderMalformed", "", "Bearer token"),
        ("AuthorizationQueryParametersError", "?X-Amz-Signature=0", ""),
        ("AccessDenied", "?Signature=0&AWSAccessKeyId=tenfold&Expires=soon", ""),
        ("AccessDenied", "", ""),
    ],
)
def test_a_malformed_signature_gets_the_error_of_s3(world, bucket, code, query, authorization):
    headers = {"Authorization": authorization} if authorization else {}
    assert fetch("GET", f"{world.url}/{bucket}{query}", headers=headers).code == code


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_the_signed_values_of_a_url_cannot_be_replaced(world, s3, bucket, version):
    for key in ("public", "private"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    parameters = {"Bucket": bucket, "Key": "copy", "CopySource": f"{bucket}/public"}
    url = world.client(signature_version=version).generate_presigned_url("copy_object", parameters)
    signed = {"x-amz-copy-source": f"{bucket}/public"} if version == "s3v4" else {}
    assert fetch("PUT", url, headers=signed).status == 200
    assert fetch("PUT", url, headers={"x-amz-copy-source": f"{bucket}/private"}).status == 403
    assert fetch("PUT", url.replace("?", f"?X-AMZ-COPY-SOURCE={bucket}/private&"), headers=signed).status == 403
    assert fetch("PUT", url, headers=signed | {"x-amz-tagging": "a=b"}).status == 403
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"public"


def test_a_parameter_with_two_values_is_refused(world, bucket):
    assert world.send("GET", f"/{bucket}?prefix=a&prefix=b").code == "InvalidArgument"


def test_a_url_of_the_javascript_sdk_takes_any_body(world, bucket):
    query = "X-Amz-Content-Sha256=UNSIGNED-PAYLOAD&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32"
    assert world.send("PUT", f"/{bucket}/k?{query}&x-id=PutObject", b"data", signer=S3SigV4QueryAuth).status == 200


def test_a_content_type_in_a_url_counts_only_if_it_is_signed(world, s3, bucket):
    """Version 2 of the JavaScript SDK signs it as a query parameter."""
    world.send("PUT", f"/{bucket}/v4?Content-Type=image%2Fpng", signer=S3SigV4QueryAuth)
    url = world.client(signature_version="s3").generate_presigned_url("put_object", {"Bucket": bucket, "Key": "v2"})
    fetch("PUT", f"{url}&Content-Type=text%2Fhtml")
    types = [s3.head_object(Bucket=bucket, Key=key)["ContentType"] for key in ("v4", "v2")]
    assert types == ["image/png", "binary/octet-stream"]


@pytest.mark.parametrize(("expires_s", "status"), [(604_800, 200), (604_801, 400)])
def test_a_url_lives_at_most_a_week(s3, bucket, expires_s, status):
    assert fetch("GET", s3.generate_presigned_url("list_objects", {"Bucket": bucket}, expires_s)).status == status


# -- forms -------------------------------------------------------------------------------------------------------------


def encoded_policy(*conditions, expiration="2101-01-01T00:00:00Z"):
    return b64encode(json.dumps({"expiration": expiration, "conditions": conditions}).encode()).decode()


def test_a_forms_signature_cannot_serve_as_a_key_for_another_policy(world, s3, bucket):
    forms = (s3.generate_presigned_post(bucket, "k" * length)["fields"] for length in range(1, 9))
    form = next(fields for fields in forms if "/" not in fields["policy"])
    policy = encoded_policy({"bucket": bucket}, {"key": "other"}, ["starts-with", "$x-amz-credential", ""])
    fields = {
        "key": "other",
        "policy": policy,
        "x-amz-credential": f"{form['x-amz-credential']}/{form['policy']}",
        "x-amz-signature": hmac.digest(bytes.fromhex(form["x-amz-signature"]), policy.encode(), "sha256").hex(),
    }
    assert post_form(f"{world.url}/{bucket}", fields).status == 403
    assert error_of(s3.head_object, Bucket=bucket, Key="other") == "404"


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_form_stores_its_fields_and_returns_the_url(world, s3, bucket, version):
    fields = {"Content-Type": "image/png", "x-amz-meta-name": "${filename}", "x-amz-storage-class": "ONEZONE_IA"}
    conditions = [["starts-with", f"${name}", ""] for name in fields]
    form = world.client(signature_version=version).generate_presigned_post(bucket, "up/${filename}", fields, conditions)
    response = post_form(**form, filename="pictures/my cat.png", after=[("submit", "Upload")])
    assert (response.status, response.headers["Location"]) == (204, f"{world.url}/{bucket}/up/my%20cat.png")
    head = s3.head_object(Bucket=bucket, Key="up/my cat.png")
    assert (head["ContentType"], head["StorageClass"]) == ("image/png", "ONEZONE_IA")
    assert head["Metadata"] == {"name": "my cat.png"}


@pytest.mark.parametrize(
    ("code", "conditions", "fields"),
    [
        (None, [["StArTs-WiTh", "$Content-Type", "image/"]], {"content-type": "image/png"}),
        (None, [{"utf8": "yes"}], {"utf8": "yes", "x-ignore-this": ""}),
        ("AccessDenied", [["starts-with", "$Content-Type", "image/"]], {"content-type": "image/png,text/html"}),
        ("AccessDenied", [], {"x-amz-meta-a": "b"}),
        ("EntityTooLarge", [["content-length-range", 0, 3], ["content-length-range", 0, 99]], {}),
        ("InvalidPolicyDocument", [["content-length-range", -1, 99]], {}),
        ("InvalidPolicyDocument", [["ends-with", "$key", "k"]], {}),
        ("InvalidPolicyDocument", [{}], {}),
        ("KeyTooLongError", [], {"key": "k" * 1025}),
        ("InvalidArgument", [], {"Key": "other"}),
        ("InvalidArgument", [], {"bucket": "other"}),
        ("InvalidArgument", [["starts-with", "$x-amz-meta-a", ""]], {"x-amz-meta-a": "two\nlines"}),
        ("InvalidArgument", [["starts-with", "$redirect", ""]], {"redirect": "/\r\nSet-Cookie: a"}),
        ("NotImplemented", [{"x-amz-novel": "/"}], {"x-amz-novel": "/"}),
        ("InvalidArgument", [{"acl": "novel"}], {"acl": "novel"}),
        ("BadDigest", [{"x-amz-checksum-md5": "AAAA"}], {"x-amz-checksum-md5": "AAAA"}),
    ],
)
def test_a_policy_holds_even_without_authentication(world, s3, bucket, code, conditions, fields):
    policy = encoded_policy({"bucket": bucket}, ["starts-with", "$key", ""], *conditions)
    assert post_form(f"{world.open_url}/{bucket}", {"key": "k", "policy": policy} | fields).code == code
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == (0 if code else 1)


def test_an_expired_policy_and_an_unknown_field_are_refused(world, bucket):
    url = f"{world.open_url}/{bucket}"
    policy = encoded_policy({"bucket": bucket}, expiration="2001-01-01T00:00:00Z")
    assert "expired" in post_form(url, {"key": "k", "policy": policy}).message
    assert "'novel'" in post_form(url, {"key": "k", "novel": "1"}).message
    assert post_form(url, {"key": "k"}).status == 204
    assert post_form(f"{world.url}/{bucket}", {"key": "k"}).status == 403
