"""Objects, copies, checksums and multipart uploads through boto3, as AWS documents them."""

import zlib
from base64 import b64encode
from hashlib import sha512
from io import BytesIO

import pytest
from botocore.httpchecksum import _CHECKSUM_CLS as BOTOCORE_CHECKSUMS
from s3transfer.manager import TransferConfig, TransferManager

from tests.extensions.s3.protocols.s3_world import (  # noqa: F401 - fixtures
    bucket_fixture,
    error_of,
    s3_fixture,
    world_fixture,
)

PART = b"a" * 5 * 2**20


def checksum(algorithm, data):
    return BOTOCORE_CHECKSUMS[algorithm.lower()]().handle(data)


def start_upload(s3, bucket, key="film", part=None, **parameters):
    """Return the parameters that name an upload with one part of five bytes, and that part."""
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **parameters)["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"reels", **(part or {}))["ETag"]
    return upload, {"PartNumber": 1, "ETag": etag}


# -- checksums ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("algorithm", sorted(map(str.upper, BOTOCORE_CHECKSUMS)))
def test_each_checksum_is_verified_stored_and_returned(s3, bucket, algorithm):
    member = f"Checksum{algorithm}"
    right = checksum(algorithm, b"data")
    location = {"Bucket": bucket, "Key": "k"}
    assert error_of(s3.put_object, **location, Body=b"other", **{member: right}) == "BadDigest"
    assert error_of(s3.head_object, **location) == "404"
    assert s3.put_object(**location, Body=b"data", **{member: right})[member] == right
    head = s3.head_object(**location, ChecksumMode="ENABLED")
    assert (head[member], head["ChecksumType"]) == (right, "FULL_OBJECT")
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["ChecksumAlgorithm"] == [algorithm]

    s3.put_object(**location, Body=b"data")
    copy = s3.copy_object(Bucket=bucket, Key="copy", CopySource=location, ChecksumAlgorithm=algorithm)
    assert copy["CopyObjectResult"][member] == right
    assert s3.head_object(Bucket=bucket, Key="copy", ChecksumMode="ENABLED")[member] == right


@pytest.mark.parametrize(
    ("code", "headers"),
    [
        ("InvalidRequest", {"x-amz-sdk-checksum-algorithm": "CRC32"}),
        (
            "InvalidRequest",
            {"x-amz-checksum-crc32": checksum("crc32", b""), "x-amz-checksum-md5": checksum("crc32", b"")},
        ),
        ("InvalidDigest", {"Content-MD5": "AAAA"}),
        ("InvalidArgument", {"x-amz-content-sha256": "none"}),
        ("InvalidStorageClass", {"x-amz-storage-class": "CELLAR"}),
        ("InvalidStorageClass", {"x-amz-storage-class": "GLACIER"}),
        ("AccessDenied", {"x-amz-expected-bucket-owner": "123456789012"}),
        ("InvalidTag", {"x-amz-tagging": "a=b%2Cc"}),
        ("InvalidTag", {"x-amz-tagging": "aws:a=b"}),
        ("IncompleteBody", {"x-amz-decoded-content-length": "2"}),
        ("EntityTooLarge", {"Content-Length": str(5 * 2**30 + 1)}),
    ],
)
def test_a_put_that_s3_refuses_stores_nothing(world, bucket, code, headers):
    assert world.send("PUT", f"/{bucket}/k", headers=headers).code == code
    assert world.send("HEAD", f"/{bucket}/k").status == 404


@pytest.mark.parametrize(
    ("code", "trailers"),
    [
        (None, b"x-amz-checksum-crc32:RIGHT\r\n\r\n"),
        (None, b"x-amz-checksum-crc32:RIGHT\n\r\n\r\n"),
        ("BadDigest", b"x-amz-checksum-crc32:AAAAAA==\r\n\r\n"),
        ("IncompleteBody", b"\r\n"),
        ("MalformedTrailerError", b"x-amz-checksum-crc32:RIGHT\r\nx-amz-checksum-sha1:AAAA\r\n\r\n"),
    ],
)
def test_trailing_checksums(world, bucket, code, trailers):
    headers = {
        "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "x-amz-trailer": "x-amz-checksum-crc32",
        "x-amz-decoded-content-length": "2",
        "Content-Encoding": "deflate, gzip, aws-chunked",
    }
    body = b"2\r\nhi\r\n0\r\n" + trailers.replace(b"RIGHT", checksum("crc32", b"hi").encode())
    assert world.send("PUT", f"/{bucket}/k", body, headers).code == code
    stored = world.send("GET", f"/{bucket}/k")
    assert (
        stored.status == 404 if code else (stored.body, stored.headers["Content-Encoding"]) == (b"hi", "deflate, gzip")
    )


def test_a_read_may_carry_the_checksum_of_its_own_empty_body_as_from_the_java_sdk(world, bucket):
    world.send("PUT", f"/{bucket}/k", b"data")
    headers = {"x-amz-checksum-crc32": checksum("crc32", b""), "x-amz-sdk-checksum-algorithm": "CRC32"}
    assert world.send("GET", f"/{bucket}/k", headers=headers).body == b"data"
    headers["x-amz-checksum-crc32"] = checksum("crc32", b"data")
    assert world.send("GET", f"/{bucket}/k", headers=headers).code == "NotImplemented"


# -- reading and writing -----------------------------------------------------------------------------------------------


def test_a_storage_class_is_returned_everywhere_but_not_copied(s3, bucket):
    location = {"Bucket": bucket, "Key": "k"}
    rare = {"StorageClass": "STANDARD_IA"}
    s3.put_object(**location, Body=b"data", **rare)
    upload, part = start_upload(s3, bucket, **rare)
    answers = [
        s3.head_object(**location),
        s3.get_object_attributes(**location, ObjectAttributes=["StorageClass"]),
        s3.list_objects(Bucket=bucket)["Contents"][0],
        s3.list_object_versions(Bucket=bucket)["Versions"][0],
        s3.list_parts(**upload),
        s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0],
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    answers.append(s3.head_object(Bucket=bucket, Key="film"))
    assert [answer.get("StorageClass") for answer in answers] == ["STANDARD_IA"] * 7
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=location)
    assert "StorageClass" not in s3.head_object(Bucket=bucket, Key="copy")


def test_every_write_to_an_encrypted_bucket_says_so(world, s3):
    bucket = world.bucket(encrypted=True)
    upload, part = start_upload(s3, bucket)
    answers = [
        s3.put_object(Bucket=bucket, Key="empty"),
        s3.head_object(Bucket=bucket, Key="empty"),
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/empty"),
        s3.create_multipart_upload(Bucket=bucket, Key="k"),
        s3.upload_part(**upload, PartNumber=2, Body=b"x"),
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]}),
    ]
    assert [answer.get("ServerSideEncryption") for answer in answers] == ["AES256"] * 6


def test_attributes_include_values_that_are_zero_or_false(s3, bucket):
    s3.put_object(Bucket=bucket, Key="empty")
    assert s3.get_object_attributes(Bucket=bucket, Key="empty", ObjectAttributes=["ObjectSize"])["ObjectSize"] == 0
    upload, part = start_upload(s3, bucket)
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    parts = s3.get_object_attributes(Bucket=bucket, Key="film", ObjectAttributes=["ObjectParts"])["ObjectParts"]
    assert parts["IsTruncated"] is False
    assert parts["Parts"] == [{"PartNumber": 1, "Size": 5, "ChecksumCRC32": checksum("crc32", b"reels")}]
    assert error_of(s3.get_object_attributes, Bucket=bucket, Key="film", ObjectAttributes=["Size"]) == "InvalidArgument"


def test_ranges(world, s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"0123456789")["ETag"]

    def get(query="", **headers):
        response = world.send(
            "GET", f"/{bucket}/k{query}", headers={n.replace("_", "-"): v for n, v in headers.items()}
        )
        return response.code or response.body

    assert get(Range="bytes=2-3") == get(Range="bytes=2-3", If_Range=etag) == b"23"
    assert get(Range="bytes=3-2") == get(Range="bytes=2-3", If_Range='"other"') == b"0123456789"
    assert get(Range="bytes=10-") == get(Range="bytes=-0") == "InvalidRange"
    assert get("?partNumber=1", Range="bytes=2-3") == "InvalidRequest"


def test_errors_have_the_fields_and_texts_that_programs_read(s3, bucket):
    def error_of(**arguments):
        with pytest.raises(s3.exceptions.ClientError) as caught:
            s3.get_object(**{"Bucket": bucket, "Key": "k", **arguments})
        return caught.value.response["Error"]

    s3.put_object(Bucket=bucket, Key="k", Body=b"0123456789")
    assert error_of(Range="bytes=60-").items() >= {"RangeRequested": "bytes=60-", "ActualObjectSize": "10"}.items()
    assert error_of(Key="absent")["Message"] == "The specified key does not exist."
    assert error_of(Bucket="absent")["Message"] == "The specified bucket does not exist"


def test_an_empty_condition_or_version_is_not_taken_for_none(world, s3, bucket):
    location = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**location, Body=b"data")
    assert error_of(s3.put_object, **location, IfMatch='""') == "PreconditionFailed"
    assert error_of(s3.delete_object, **location, IfMatch='""') == "PreconditionFailed"
    assert error_of(s3.delete_object, **location, VersionId="") == "InvalidArgument"
    objects = [{"Key": "k", "VersionId": ""}, {"Key": "k", "ETag": ""}]
    errors = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects, "Quiet": True})["Errors"]
    assert [error["Code"] for error in errors] == ["NoSuchVersion", "PreconditionFailed"]
    assert s3.get_object(**location)["Body"].read() == b"data"
    assert s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k", "ETag": "*"}]})["Deleted"] == [
        {"Key": "k"}
    ]
    assert error_of(s3.delete_object, **location, IfMatch="*") == "NoSuchKey"


def test_deleting_many_needs_a_checksum_and_one_key_per_object(world, bucket):
    def delete(objects):
        return world.send("POST", f"/{bucket}?delete", b"<Delete><Object>%b</Object></Delete>" % objects).code

    assert delete(b"<Key>a</Key>") == "InvalidRequest"
    assert delete(b"<Key>a</Key><Key>b</Key>") == "MalformedXML"


def test_metadata_that_cannot_be_returned_as_a_header_is_refused(world, bucket):
    assert world.send("PUT", f"/{bucket}/k?x-amz-meta-a=b%0Ac").code == "InvalidArgument"
    world.run(world.blob.put(bucket, "k", b"data", meta={"a": "two\nlines", "b": "c"}))
    head = world.s3.head_object(Bucket=bucket, Key="k")
    assert (head["Metadata"], head["MissingMeta"]) == ({"b": "c"}, 1)


def test_describing_nothing_changes_nothing(world, bucket):
    world.run(world.blob.put(bucket, "k", b"data", content_type="text/plain", meta={"a": "b"}))
    world.run(world.blob.update_metadata(bucket, "k"))
    stored = world.run(world.blob.stat(bucket, "k"))
    assert (stored.content_type, stored.meta) == ("text/plain", {"a": "b"})


# -- copies and versions -----------------------------------------------------------------------------------------------


def test_a_copy_onto_itself_must_change_something(s3, bucket):
    location = {"Bucket": bucket, "Key": "page"}
    s3.put_object(**location, Body=b"<p>")
    copy = location | {"CopySource": location, "ContentType": "text/html"}
    assert error_of(s3.copy_object, **copy) == "InvalidRequest"
    assert error_of(s3.copy_object, **copy, MetadataDirective="replace") == "InvalidArgument"
    s3.copy_object(**copy, MetadataDirective="REPLACE")
    s3.copy_object(**location, CopySource=location, StorageClass="ONEZONE_IA")
    head = s3.head_object(**location)
    assert (head["ContentType"], head["StorageClass"]) == ("text/html", "ONEZONE_IA")


def test_responses_name_the_version(world, s3):
    location = {"Bucket": world.bucket(versions=True), "Key": "k"}
    version = s3.put_object(**location, Body=b"data")["VersionId"]
    upload, _ = start_upload(s3, location["Bucket"])
    versions = [
        s3.copy_object(Bucket=location["Bucket"], Key="copy", CopySource=location)["CopySourceVersionId"],
        s3.upload_part_copy(**upload, PartNumber=1, CopySource=location)["CopySourceVersionId"],
        s3.put_object_tagging(**location, Tagging={"TagSet": []})["VersionId"],
        s3.get_object_tagging(**location)["VersionId"],
        s3.delete_object_tagging(**location)["VersionId"],
        s3.get_object_attributes(**location, ObjectAttributes=["ETag"])["VersionId"],
    ]
    assert versions == [version] * 6


def test_the_null_version_is_named_when_read_but_not_when_written(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    assert "VersionId" not in s3.put_object(Bucket=bucket, Key="k")
    assert s3.head_object(Bucket=bucket, Key="k")["VersionId"] == "null"


def test_reading_a_delete_marker_says_so(world, s3):
    bucket = world.bucket(versions=True)
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    for query, status in (("", 404), (f"?versionId={marker}", 405)):
        response = world.send("HEAD", f"/{bucket}/k{query}")
        assert response.status == status
        assert (response.headers["x-amz-delete-marker"], response.headers["x-amz-version-id"]) == ("true", marker)
    assert "x-amz-delete-marker" not in world.send("HEAD", f"/{bucket}/other").headers


# -- multipart uploads -------------------------------------------------------------------------------------------------


def test_the_checksum_of_a_whole_file_is_verified_across_its_parts(s3, bucket):
    data = PART + b"end"
    config = TransferConfig(len(PART), multipart_chunksize=len(PART))
    right = b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()

    def upload(claim):
        with TransferManager(s3, config) as transfers:
            transfers.upload(BytesIO(data), bucket, "k", {"ChecksumCRC32": claim}).result()

    assert error_of(upload, claim="AAAAAA==") == "BadDigest"
    upload(right)
    assert s3.head_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")["ChecksumCRC32"] == right
    last = s3.get_object(Bucket=bucket, Key="k", PartNumber=2, ChecksumMode="ENABLED")
    assert (last["Body"].read(), last["ChecksumCRC32"]) == (b"end", checksum("crc32", b"end"))


@pytest.mark.parametrize("algorithm", ["CRC32", "CRC64NVME"])
def test_a_whole_checksum_is_verified_even_if_the_upload_named_no_algorithm(s3, bucket, algorithm):
    upload, part = start_upload(s3, bucket)
    upload["MultipartUpload"] = {"Parts": [part]}
    member = f"Checksum{algorithm}"
    assert error_of(s3.complete_multipart_upload, **upload, **{member: checksum(algorithm, b"x")}) == "BadDigest"
    assert error_of(s3.complete_multipart_upload, **upload, ChecksumSHA1=checksum("sha1", b"x")) == "InvalidRequest"
    right = checksum(algorithm, b"reels")
    assert s3.complete_multipart_upload(**upload, **{member: right})[member] == right


def test_a_completion_with_a_false_claim_leaves_the_upload_open(s3, bucket):
    part_checksum = {"ChecksumSHA512": checksum("sha512", b"reels")}
    composite = b64encode(sha512(sha512(b"reels").digest()).digest()).decode()
    upload, part = start_upload(s3, bucket, "my film", part=part_checksum, ChecksumAlgorithm="SHA512")

    def complete(*parts, **claims):
        return s3.complete_multipart_upload(
            **upload, MultipartUpload={"Parts": parts or [part | part_checksum]}, **claims
        )

    assert error_of(s3.upload_part, **upload, PartNumber=2, Body=b"x", ChecksumAlgorithm="CRC32") == "InvalidRequest"
    assert error_of(lambda: complete(part)) == "InvalidRequest"
    assert error_of(lambda: complete(part | {"ChecksumSHA512": composite})) == "InvalidPart"
    assert error_of(lambda: complete(part | part_checksum, part | part_checksum)) == "InvalidPartOrder"
    assert error_of(complete, MpuObjectSize=6) == "InvalidRequest"
    assert error_of(complete, ChecksumSHA512=f"{composite}-2") == "BadDigest"
    assert error_of(complete, ChecksumType="FULL_OBJECT") == "BadDigest"
    assert error_of(s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": []}) == "MalformedXML"
    first, again = (complete(ChecksumSHA512=f"{composite}-1", MpuObjectSize=5) for _ in range(2))
    assert first["Location"] == f"{s3.meta.endpoint_url}/{bucket}/my%20film"
    assert first["ChecksumSHA512"] == again["ChecksumSHA512"] == f"{composite}-1"
    assert error_of(complete, MpuObjectSize=6) == "InvalidRequest"


def test_a_completed_upload_is_gone(s3, bucket):
    upload, part = start_upload(s3, bucket)
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    other = {"Parts": [part | {"ETag": "0" * 32}]}
    assert error_of(s3.complete_multipart_upload, **upload, MultipartUpload=other) == "NoSuchUpload"
    assert error_of(s3.list_parts, **upload) == error_of(s3.abort_multipart_upload, **upload) == "NoSuchUpload"


@pytest.mark.parametrize(
    "choice",
    [
        {"ChecksumType": "COMPOSITE"},
        {"ChecksumType": "COMPOSITE", "ChecksumAlgorithm": "CRC64NVME"},
        {"ChecksumType": "FULL_OBJECT", "ChecksumAlgorithm": "SHA256"},
        {"ChecksumType": "WHOLE", "ChecksumAlgorithm": "CRC32"},
    ],
)
def test_an_impossible_checksum_type_is_refused(s3, bucket, choice):
    assert error_of(s3.create_multipart_upload, Bucket=bucket, Key="k", **choice) == "InvalidRequest"


@pytest.mark.parametrize(("spelling", "key"), [("a+b", "a b"), ("a%20b", "a b"), ("a%2Bb", "a+b")])
def test_a_plus_in_the_source_of_a_copy_is_a_space(world, s3, bucket, spelling, key):
    for name in ("a b", "a+b"):
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode())
    source = {"x-amz-copy-source": f"{bucket}/{spelling}"}
    world.send("PUT", f"/{bucket}/copy", headers=source)
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == key.encode()
    upload, _ = start_upload(s3, bucket)
    world.send("PUT", f"/{bucket}/film?partNumber=1&uploadId={upload['UploadId']}", headers=source)
    assert s3.list_parts(**upload)["Parts"][0]["ETag"] == s3.head_object(Bucket=bucket, Key=key)["ETag"]
