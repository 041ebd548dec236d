"""S3 through boto3: encrypted objects, a multipart upload, bucket settings, conditional writes and CORS."""

from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO
from random import Random
from tempfile import TemporaryDirectory

import boto3
import urllib3
from awscrt.checksums import crc64nvme
from botocore.exceptions import ClientError

s3 = boto3.client("s3")
FOREIGN_ORIGIN = {"Origin": "http://page.example"}
LARGE = Random(1).randbytes(20 * 2**20)
NAMES = ["a/1", "a/2", "b c ü&<", "d"]
TAGS = [{"Key": "kind", "Value": "a b"}, {"Key": "ü", "Value": ""}]
RULE = {
    "ID": "one",
    "Status": "Enabled",
    "Filter": {"And": {"Prefix": "d", "Tags": TAGS, "ObjectSizeGreaterThan": 0, "ObjectSizeLessThan": 100}},
    "Expiration": {"Days": 3},
    "NoncurrentVersionExpiration": {"NoncurrentDays": 2, "NewerNoncurrentVersions": 5},
    "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
}
AES = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
SETTINGS = {
    "encryption": {"ServerSideEncryptionConfiguration": AES},
    "lifecycle_configuration": {"LifecycleConfiguration": {"Rules": [RULE]}},
    "tagging": {"Tagging": {"TagSet": TAGS}},
}


def check_stored():
    """Check that everything that `before` wrote is stored."""
    listing = s3.list_objects_v2(Bucket="kept", Delimiter="/")
    assert [entry["Key"] for entry in listing["Contents"]] == ["b c ü&<", "d", "large"], listing
    assert [entry["Prefix"] for entry in listing["CommonPrefixes"]] == ["a/"], listing
    for name in NAMES:
        assert s3.get_object(Bucket="kept", Key=name)["Body"].read() == name.encode()
    with TemporaryDirectory() as folder:
        s3.download_file("kept", "large", f"{folder}/large")
        with open(f"{folder}/large", "rb") as file:
            assert file.read() == LARGE
    part = s3.get_object(Bucket="kept", Key="large", Range="bytes=8388600-8388620")
    assert part["Body"].read() == LARGE[8388600:8388621]
    assert s3.get_object(Bucket="kept", Key="large", PartNumber=3)["Body"].read() == LARGE[2 * 2**23 :]
    large_head = s3.head_object(Bucket="kept", Key="large", ChecksumMode="ENABLED")
    assert large_head["ChecksumCRC64NVME"] == b64encode(crc64nvme(LARGE).to_bytes(8, "big")).decode(), large_head
    for name, setting in SETTINGS.items():
        stored = getattr(s3, f"get_bucket_{name}")(Bucket="kept")
        assert setting.items() <= stored.items() or next(iter(setting.values())).items() <= stored.items(), stored
    head = s3.head_object(Bucket="kept", Key="d")
    assert (head["ContentType"], head["ServerSideEncryption"]) == ("text/d", "AES256"), head
    assert 'rule-id="one"' in head["Expiration"], head


def before():
    s3.create_bucket(Bucket="kept")
    for name, setting in SETTINGS.items():
        getattr(s3, f"put_bucket_{name}")(Bucket="kept", **setting)
    for name in [*NAMES, "gone"]:
        s3.put_object(Bucket="kept", Key=name, Body=name.encode(), ContentType=f"text/{name[0]}")
    s3.put_object_tagging(Bucket="kept", Key="d", Tagging={"TagSet": TAGS})
    s3.upload_fileobj(BytesIO(LARGE), "kept", "large", ExtraArgs={"ChecksumAlgorithm": "CRC64NVME"})
    s3.delete_object(Bucket="kept", Key="gone")
    check_stored()


def error_status(call, **request):
    """Return the HTTP status with which `call` fails, or None if it succeeds."""
    try:
        call(Bucket="kept", **request)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


def mark_as_retry(request, **_):
    """Give every request the same invocation id, as boto3 does when it retries."""
    request.headers["amz-sdk-invocation-id"] = "the same"


def put_if_absent(body):
    return error_status(s3.put_object, Key="one", Body=body, IfNoneMatch="*")


def check_conditional_writes():
    """One of several concurrent conditional writes wins, and a retry of a conditional request succeeds again."""
    with ThreadPoolExecutor(8) as threads:
        statuses = list(threads.map(put_if_absent, "abcdefgh"))
    assert sorted(statuses, key=bool) == [None] + [412] * 7, statuses
    s3.meta.events.register("before-send.s3", mark_as_retry)
    assert [error_status(s3.put_object, Key="own", Body=b"", IfNoneMatch="*") for _ in range(2)] == [None, None]
    s3.delete_object(Bucket="kept", Key="own")
    assert error_status(s3.put_object, Key="own", Body=b"", IfNoneMatch="*") is None
    assert error_status(s3.head_object, Key="own") == 404, "the retried write was not applied again"
    assert error_status(s3.delete_object, Key="one", IfMatch="other") == 412
    etag = s3.head_object(Bucket="kept", Key="one")["ETag"]
    assert [error_status(s3.delete_object, Key="one", IfMatch=etag) for _ in range(2)] == [None, None]
    s3.meta.events.unregister("before-send.s3", mark_as_retry)


def check_presigned_requests():
    """A web page of another origin can do what was presigned, and nothing else."""
    url = s3.generate_presigned_url("put_object", {"Bucket": "kept", "Key": "page"})
    preflight = FOREIGN_ORIGIN | {"Access-Control-Request-Method": "PUT"}  # a browser's preflight request
    response = urllib3.request("OPTIONS", url, headers=preflight)
    assert (response.status, response.headers["Access-Control-Allow-Methods"]) == (200, "PUT"), response.headers
    response = urllib3.request("PUT", url, body=b"by a page", headers=FOREIGN_ORIGIN)
    assert (response.status, response.headers["Access-Control-Allow-Origin"]) == (200, FOREIGN_ORIGIN["Origin"]), (
        response.data
    )
    assert urllib3.request("DELETE", url, headers=FOREIGN_ORIGIN).status == 403
    assert urllib3.request("GET", s3.meta.endpoint_url, headers=FOREIGN_ORIGIN).status == 403
    form = s3.generate_presigned_post("kept", "page", Conditions=[["content-length-range", 1, 9]])
    for body, status in ((b"by a form", 204), (b"by a long form", 400), (b"", 400)):
        response = urllib3.request(
            "POST", form["url"], fields=form["fields"] | {"file": ("name", body)}, headers=FOREIGN_ORIGIN
        )
        assert response.status == status, response.data
    response = urllib3.request("POST", form["url"], fields=form["fields"] | {"key": "other", "file": ("name", b"x")})
    assert response.status == 403, response.data
    assert s3.get_object(Bucket="kept", Key="page")["Body"].read() == b"by a form"


def after():
    check_stored()
    check_conditional_writes()
    check_presigned_requests()
    s3.copy_object(Bucket="kept", Key="copied", CopySource={"Bucket": "kept", "Key": "large"})
    assert s3.get_object(Bucket="kept", Key="copied")["Body"].read() == LARGE
    all_keys = [{"Key": name} for name in [*NAMES, "large", "copied", "page", "own"]]
    s3.delete_objects(Bucket="kept", Delete={"Objects": all_keys})
    s3.delete_bucket(Bucket="kept")
    assert error_status(s3.head_bucket) == 404
