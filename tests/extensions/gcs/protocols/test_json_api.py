"""The JSON API on one real node, with google-cloud-storage, boto3 and plain HTTP."""

import gzip
import hashlib
import http.client
import json
import random
import secrets
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import boto3
import pytest
import requests
from google.api_core import exceptions

from tenfold import SyncClient, SyncLocalCluster
from tenfold.cluster.protocols import CATALOGUES, Login
from tenfold.cluster.ring.ring import shard_of
from tenfold.extensions.gcs.protocols.gcs.resources import etag_of
from tenfold.extensions.gcs.protocols.gcs.routes import ROUTES
from tenfold.proto.gen.blob_pb2 import BlobObject
from tests.extensions.gcs.protocols.gcs_client import storage_client

UNIT = 256 * 1024
DATA = random.Random(1).randbytes(3 * UNIT + 5)


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=2, protocols=["gcs", "s3"]) as cluster:
        yield cluster
        assert "Traceback" not in (cluster.layout.root / "n1/node.log").read_text()


@pytest.fixture(scope="module")
def client(cluster):
    with closing(storage_client(cluster.env())) as client:
        yield client


@pytest.fixture(scope="module")
def s3(cluster):
    env = cluster.env()
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
    return session.client("s3", endpoint_url=env["AWS_ENDPOINT_URL"])


@pytest.fixture
def bucket(client):
    return client.create_bucket(f"b_{secrets.token_hex(4)}")


def put(bucket, name, data=b"x", **options):
    blob = bucket.blob(name)
    blob.upload_from_string(data, **options)
    return blob


def read(bucket, name):
    return bucket.blob(name).download_as_bytes()


def names(bucket, **options):
    return [blob.name for blob in bucket.list_blobs(**options)]


def send(bucket, method, path, **options):
    return requests.request(method, bucket.client.api_endpoint + path.format(f"storage/v1/b/{bucket.name}"), **options)


def send_chunk(session, start, end, total="*", **headers):
    return requests.put(
        session, DATA[start:end], headers={"Content-Range": f"bytes {start}-{end - 1}/{total}"} | headers
    )


def test_every_declared_operation_has_a_route():
    assert CATALOGUES["gcs"].operations.keys() == {*ROUTES, "batch"}


def test_buckets(client):
    first, second = (client.create_bucket(name, location="eu") for name in ("listed-1", "listed-2"))
    first.labels = {"team": "a"}
    first.patch()
    listed = client.list_buckets(prefix="listed", page_size=1)
    assert [(bucket.location, bucket.labels) for bucket in listed] == [("EU", {"team": "a"}), ("EU", {})]
    put(second, "a")
    for refused in (first.create, second.delete):
        with pytest.raises(exceptions.Conflict):
            refused()
    second.delete(force=True)
    assert not second.exists()


@pytest.mark.parametrize("size", [0, 5, 2 * UNIT, len(DATA)])
@pytest.mark.parametrize("kind", ["simple", "multipart", "resumable"])
def test_each_upload_stores_the_data_with_its_checksums(bucket, kind, size):
    name = "a b/ü+%2F?"
    if kind == "simple":
        assert send(bucket, "POST", "/upload/{}/o", params={"uploadType": "media", "name": name}, data=DATA[:size]).ok
    elif kind == "multipart":
        put(bucket, name, DATA[:size])
    else:
        with bucket.blob(name).open("wb", chunk_size=UNIT) as file:
            file.write(DATA[:size])
    blob = bucket.get_blob(name)
    assert blob.md5_hash == b64encode(hashlib.md5(DATA[:size]).digest()).decode()
    assert blob.crc32c
    assert blob.download_as_bytes(checksum="crc32c") == DATA[:size]


def test_ranges_and_compressed_objects(bucket):
    blob = put(bucket, "a", DATA)
    assert blob.download_as_bytes(start=UNIT - 1, end=UNIT + 1) == DATA[UNIT - 1 : UNIT + 2]
    assert blob.download_as_bytes(start=-3) == DATA[-3:]
    with pytest.raises(exceptions.RequestRangeNotSatisfiable):
        blob.download_as_bytes(start=len(DATA))
    packed = bucket.blob("packed")
    packed.content_encoding = "gzip"
    packed.upload_from_string(gzip.compress(b"text"))
    assert packed.download_as_bytes() == b"text"


def test_the_java_client_compresses_bodies_and_overrides_the_method(bucket):
    def post(path, body, **headers):
        return send(bucket, "POST", path, data=body, headers={"Content-Encoding": "gzip"} | headers)

    parts = gzip.compress(b'--b\r\n\r\n{"name": "a"}\r\n--b\r\n\r\ntext\r\n--b--')
    assert post("/upload/{}/o?uploadType=multipart", parts, **{"Content-Type": "multipart/related; boundary=b"}).ok
    assert read(bucket, "a") == b"text"
    patch = {"X-HTTP-Method-Override": "PATCH"}
    assert post("/{}/o/a", gzip.compress(b'{"metadata": {"k": "v"}}'), **patch).json()["metadata"] == {"k": "v"}
    assert post("/{}", gzip.compress(b'{"retentionPolicy": null}'), **patch).ok
    assert post("/{}", gzip.compress(b'{"retentionPolicy": {"retentionPeriod": 1}}'), **patch).status_code == 400
    assert post("/{}/o/a", gzip.compress(b" " * 200_000), **patch).status_code == 413
    for malformed in (b"{}", gzip.compress(b"{}")[:-1], gzip.compress(b"{}") * 2):
        assert "gzip" in post("/{}/o/a", malformed, **patch).json()["error"]["message"]
    assert "content-encoding" in post("/upload/{}/o?uploadType=media&name=b", gzip.compress(b"text")).text
    assert send(bucket, "POST", "/{}/o/a", headers={"X-HTTP-Method-Override": "DELETE"}).status_code == 400
    assert names(bucket) == ["a"]


def test_the_go_client_downloads_through_the_xml_api(bucket):
    blob = bucket.blob("a/b ü")
    blob.metadata = {"shop": "north", "no header": "x"}
    blob.upload_from_string(b"17 sold")
    path = f"/{bucket.name}/a%2Fb%20ü"
    assert send(bucket, "GET", f"/{bucket.name}/a/b ü?generation={blob.generation}").content == b"17 sold"
    assert send(bucket, "GET", path, headers={"Range": "bytes=3-"}).content == b"sold"
    head = send(bucket, "HEAD", path).headers
    assert (head["Content-Length"], head["X-Goog-Meta-Shop"]) == ("7", "north")
    for header, current in (("X-Goog-If-Generation-Match", blob.generation), ("X-Goog-If-Metageneration-Match", 1)):
        replies = [send(bucket, "GET", path, headers={header: str(value)}) for value in (current, current + 1)]
        assert [reply.status_code for reply in replies] == [200, 412]
    assert send(bucket, "HEAD", f"{path}x").status_code == 404
    assert "X-Goog-Signature" in send(bucket, "GET", f"{path}?X-Goog-Signature=1").json()["error"]["message"]
    assert "XML API" in send(bucket, "GET", f"/{bucket.name}").text
    assert send(bucket, "GET", "/storage/v1/b?returnPartialSuccess=false").ok


def test_a_download_omits_a_stored_value_that_no_header_can_carry(cluster, bucket):
    with SyncClient(cluster.addresses) as owner:
        owner.blob.put(bucket.name, "a", b"x", content_type="text/plain\n")
    assert send(bucket, "GET", "/{}/o/a?alt=media").content == b"x"


def test_a_custom_time_is_stored(bucket):
    blob = put(bucket, "a")
    blob.custom_time = blob.time_created
    blob.patch()
    assert bucket.get_blob("a").custom_time == blob.time_created


def test_a_session_skips_repeated_bytes_and_refuses_gaps_and_wrong_checksums(bucket):
    session = bucket.blob("a").create_resumable_upload_session(if_generation_match=0)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: send_chunk(session, 0, UNIT), range(4)))
    assert requests.put(session, headers={"Content-Range": "bytes */*"}).headers["Range"] == f"bytes=0-{UNIT - 1}"
    assert send_chunk(session, 2 * UNIT, 3 * UNIT).status_code == 400
    assert send_chunk(session, 0, 2 * UNIT + 9).headers["Range"] == f"bytes=0-{2 * UNIT - 1}"
    assert "CRC32C" in send_chunk(session, UNIT, len(DATA), len(DATA), **{"X-Goog-Hash": "crc32c=AAAAAA=="}).text
    assert names(bucket) == []
    created = send_chunk(session, UNIT, len(DATA), len(DATA)).json()
    assert read(bucket, "a") == DATA
    put(bucket, "a", b"newer")
    assert send_chunk(session, UNIT, len(DATA), len(DATA)).json() == created
    assert read(bucket, "a") == b"newer"


def test_a_session_checks_its_precondition_at_the_end_and_can_be_cancelled(bucket):
    session = bucket.blob("a").create_resumable_upload_session(if_generation_match=0)
    put(bucket, "a")
    assert send_chunk(session, 0, 5, 5).status_code == 412
    assert requests.delete(session).status_code == 499
    assert send_chunk(session, 0, 5, 5).status_code == 404


def test_preconditions(bucket):
    first = put(bucket, "a", if_generation_match=0)
    second = put(bucket, "a", if_generation_match=first.generation)
    for stale in (0, first.generation):
        with pytest.raises(exceptions.PreconditionFailed):
            put(bucket, "a", if_generation_match=stale)
        with pytest.raises(exceptions.PreconditionFailed):
            bucket.delete_blob("a", if_generation_match=stale)
    for action in (first.download_as_bytes, first.delete, bucket.blob("missing").delete):
        with pytest.raises(exceptions.NotFound):
            action()
    with pytest.raises(exceptions.NotModified):
        second.reload(if_generation_not_match=second.generation)
    with pytest.raises(exceptions.NotModified):
        second.reload(if_etag_not_match=second.etag)
    for metadata in ({"a": "1", "b": "2"}, {"a": None}):
        second.metadata = metadata
        second.patch(if_metageneration_match=second.metageneration)
    assert [(blob.metadata, blob.metageneration) for blob in bucket.list_blobs()] == [({"b": "2"}, 3)]
    with pytest.raises(exceptions.PreconditionFailed):
        second.update(if_metageneration_match=2)
    second.metadata = {"c": "3"}
    second.update()
    assert (second.metadata, second.content_type) == ({"c": "3"}, "text/plain")


def test_one_of_several_conditional_writers_wins(bucket):
    generation = put(bucket, "a").generation

    def write(word):
        with suppress(exceptions.PreconditionFailed):
            return put(bucket, "a", word, if_generation_match=generation) and word

    with ThreadPoolExecutor(8) as pool:
        assert list(filter(None, pool.map(write, "abcdefgh"))) == [read(bucket, "a").decode()]


def test_a_noncurrent_generation_stays_readable_and_never_becomes_live(bucket):
    old = put(bucket, "a", b"old")
    bucket.versioning_enabled = True
    bucket.patch()
    new = put(bucket, "a", b"new")
    assert names(bucket, versions=True, page_size=1) == ["a", "a"]
    new.delete()
    assert (names(bucket), old.download_as_bytes()) == ([], b"old")
    with pytest.raises(exceptions.Conflict):
        bucket.delete()
    old.delete()
    bucket.delete()


def test_listings(cluster, bucket):
    keys = ["a.csv", "b/", "b/1.csv", "b/c/2.txt", "d"]
    for key in keys:
        put(bucket, key)
    listing = bucket.list_blobs(delimiter="/", start_offset="b/", page_size=1)
    assert ([blob.name for blob in listing], listing.prefixes) == (["d"], {"b/"})
    assert names(bucket, start_offset="b/1.csv", end_offset="d", page_size=1) == keys[2:4]
    assert names(bucket, match_glob="**/[!1].{csv,txt}", page_size=2) == ["a.csv", "b/c/2.txt"]
    assert send(bucket, "GET", "/{}/o?prefix=d&fields=items(name,size)").json() == {
        "items": [{"name": "d", "size": "1"}]
    }
    with cluster.faults.short_page("gcs"):
        assert len(send(bucket, "GET", "/{}/o").json()["items"]) == 2
        assert names(bucket) == keys


def test_an_invalid_glob_is_not_copied_to_the_log(cluster, bucket):
    assert send(bucket, "GET", "/{}/o?matchGlob=[unclosed").status_code == 400
    assert "unclosed" not in cluster.layout.log_path("n1").read_text()


def test_copies_within_and_between_shards(client, bucket):
    source = put(bucket, "a", DATA, content_type="image/png")
    by_shard = {shard_of(b"copies-%d" % number, 2): f"copies-{number}" for number in range(20)}
    assert len(by_shard) == 2
    for target in map(client.create_bucket, by_shard.values()):
        copy = bucket.copy_blob(source, target, if_generation_match=0)
        assert (copy.content_type, copy.crc32c, read(target, "a")) == ("image/png", source.crc32c, DATA)
        for condition in ("if_generation_match", "if_source_generation_match"):
            with pytest.raises(exceptions.PreconditionFailed):
                bucket.copy_blob(source, target, **{condition: 1})
        renamed = target.blob("b")
        renamed.content_type = "text/csv"
        assert renamed.rewrite(source) == (None, len(DATA), len(DATA))
        assert target.move_blob(renamed, "c").content_type == "text/csv"
        assert names(target) == ["a", "c"]


def test_a_move_with_an_idempotency_token_can_be_repeated(bucket):
    put(bucket, "a")
    for token, status in (("1", 200), ("1", 200), ("2", 404)):
        reply = send(bucket, "POST", "/{}/o/a/moveTo/o/b", headers={"X-Goog-Gcs-Idempotency-Token": token})
        assert reply.status_code == status


def test_compose(bucket):
    log, line = put(bucket, "log", DATA), put(bucket, "line")
    log.compose([log, line, line], if_generation_match=log.generation)
    assert (log.component_count, log.md5_hash, read(bucket, "log")) == (3, None, DATA + b"xx")
    with pytest.raises(exceptions.PreconditionFailed):
        log.compose([line], if_source_generation_match=[1])
    with pytest.raises(exceptions.BadRequest):
        log.compose([line] * 33)


def test_the_calls_of_a_batch_fail_separately(cluster, client, bucket):
    blobs = [put(bucket, name) for name in "abcü"]
    with client.batch():
        for blob in blobs:
            blob.metadata = {"name": blob.name}
            blob.patch()
    assert [blob.metadata["name"] for blob in blobs] == list("abcü")
    with cluster.faults.partial("gcs"), pytest.raises(exceptions.ServiceUnavailable), client.batch():
        bucket.delete_blobs(blobs)
    assert names(bucket) == ["a", "c"]


def test_s3_shares_the_objects_of_an_encrypted_bucket(cluster, client, s3):
    with SyncClient(cluster.addresses) as owner:
        owner.blob.create("shared", encrypted=True)
    bucket = client.bucket("shared")
    with bucket.blob("a").open("wb", chunk_size=UNIT, checksum="md5") as file:
        file.write(DATA)
    generation = bucket.get_blob("a").generation
    assert s3.get_object(Bucket="shared", Key="a")["Body"].read() == DATA
    s3.put_object(Bucket="shared", Key="a", Body=DATA, Metadata={"by": "s3"})
    assert (bucket.get_blob("a").metadata, read(bucket, "a")) == ({"by": "s3"}, DATA)
    with pytest.raises(exceptions.PreconditionFailed):
        put(bucket, "a", if_generation_match=generation)


def test_rights_cover_sources_listings_and_batches(cluster, bucket):
    put(bucket, "private")
    with SyncClient(cluster.addresses) as owner:
        login = Login("limited", owner.access.create("limited", f"write:gcs:{bucket.name}/own/").secret)
    limited = storage_client(cluster.env(login)).get_bucket(bucket.name)
    own, private = put(limited, "own/a"), limited.blob("private")
    assert names(limited, prefix="own/") == ["own/a"]
    for refused in (
        private.download_as_bytes,
        limited.patch,
        lambda: names(limited),
        lambda: own.rewrite(private),
        lambda: own.compose([private]),
        lambda: limited.move_blob(private, "own/b"),
    ):
        with pytest.raises(exceptions.Forbidden):
            refused()
    with pytest.raises(exceptions.Forbidden), limited.client.batch():
        limited.delete_blobs([private, own])
    assert names(bucket) == ["private"]


def test_a_call_with_its_own_token_does_not_get_the_rights_of_its_batch(bucket):
    put(bucket, "a")
    body = f"--b\n\nDELETE /storage/v1/b/{bucket.name}/o/a HTTP/1.1\nAuthorization: Bearer reader:secret\n\n\n--b--"
    reply = send(
        bucket, "POST", "/batch/storage/v1", data=body, headers={"Content-Type": "multipart/mixed; boundary=b"}
    )
    assert ("Authorization" in reply.text, names(bucket)) == (True, ["a"])


def deny(s3, bucket, action, suffix="*", **elements):
    statement = {"Effect": "Deny", "Principal": "*", "Action": f"s3:{action}"}
    statement["Resource"] = f"arn:aws:s3:::{bucket.name}{suffix}"
    s3.put_bucket_policy(Bucket=bucket.name, Policy=json.dumps({"Statement": statement | elements}))


@pytest.mark.parametrize(
    ("action", "suffix", "request_line", "document"),
    [
        ("GetObject", "/a", "GET /download/{}/o/a?alt=media", None),
        ("GetObject", "/a", "GET /{}/o/a?generation=1", None),
        ("GetObject", "/a", "PATCH /{}/o/a", {}),
        ("GetObject", "/a", "POST /{}/o/a/copyTo/b/other/o/b", None),
        ("GetObject", "/a", "POST /{}/o/b/compose", {"sourceObjects": [{"name": "a"}]}),
        ("GetObjectVersion", "/a", "POST /{}/o/b/compose", {"sourceObjects": [{"name": "a", "generation": 1}]}),
        ("GetObjectVersion", "/a", "POST /{}/o/a/rewriteTo/b/other/o/b?sourceGeneration=1", None),
        ("PutObject", "/b", "POST /upload/{}/o?name=b", None),
        ("PutObject", "/b", "POST /upload/{}/o?uploadType=resumable", {"name": "b"}),
        ("PutObject", "/b", "PUT /upload/{}/o?name=b&upload_id=1", None),
        ("PutObject", "/b", "POST /{}/o/a/moveTo/o/b", None),
        ("DeleteObject", "/a", "POST /{}/o/a/moveTo/o/b", None),
        ("DeleteObject", "/a", "DELETE /{}/o/a", None),
        ("DeleteObjectVersion", "/a", "DELETE /{}/o/a?generation=1", None),
        ("ListBucket", "", "GET /{}/o", None),
        ("ListBucketVersions", "", "GET /{}/o?versions=True", None),
        ("PutBucketVersioning", "", "PATCH /{}", {"versioning": None}),
        ("DeleteBucket", "", "DELETE /{}", None),
    ],
)
def test_a_bucket_policy_denies_the_equivalent_call(s3, bucket, action, suffix, request_line, document):
    put(bucket, "a")
    deny(s3, bucket, action, suffix)
    reply = send(bucket, *request_line.split(), json=document)
    assert (reply.status_code, f"s3:{action} " in reply.text) == (403, True)
    s3.delete_bucket_policy(Bucket=bucket.name)
    assert names(bucket) == ["a"]


@pytest.mark.parametrize(
    ("condition", "path", "status"),
    [
        ({"Bool": {"aws:SecureTransport": "false"}}, "/{}/o/a", 403),
        ({"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}, "/{}/o/a", 200),
        ({"StringNotLike": {"s3:prefix": "a*"}}, "/{}/o?prefix=a", 200),
        ({"StringNotLike": {"s3:prefix": "a*"}}, "/{}/o", 403),
        ({"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}, "/{}/o/a", 403),
        ({"NumericEquals": {"aws:UserAgent": "1"}}, "/{}/o/a", 403),
    ],
)
def test_a_policy_condition_is_evaluated_or_fails_closed(s3, bucket, condition, path, status):
    put(bucket, "a")
    deny(s3, bucket, "*", Condition=condition)
    assert send(bucket, "GET", path).status_code == status


def test_a_policy_denies_only_its_principal_and_its_keys_in_a_batch(cluster, s3, bucket):
    with SyncClient(cluster.addresses) as owner:
        login = Login("denied", owner.access.create("denied", "write:gcs").secret)
    limited = storage_client(cluster.env(login)).bucket(bucket.name)
    deny(s3, bucket, "*", "/a", Principal={"AWS": "arn:aws:iam::000000000000:user/denied"})
    put(bucket, "a")
    put(limited, "b")
    with pytest.raises(exceptions.Forbidden), limited.client.batch():
        limited.delete_blobs(["a", "b"])
    assert names(bucket) == ["a"]


def test_a_policy_denies_a_download_through_the_xml_api(s3, bucket):
    put(bucket, "a/b")
    deny(s3, bucket, "GetObject", "/a/b")
    for method in ("GET", "HEAD"):
        assert send(bucket, method, f"/{bucket.name}/a%2Fb").status_code == 403


@pytest.mark.parametrize(("action", "options"), [("GetObject", {}), ("GetObjectVersion", {"versions": True})])
def test_a_policy_hides_the_metadata_of_denied_objects_in_a_listing(s3, bucket, action, options):
    for name in "ab":
        s3.put_object(Bucket=bucket.name, Key=name, Metadata={"patient": "ann"})
    deny(s3, bucket, action, "/a")
    assert {blob.name: blob.metadata for blob in bucket.list_blobs(**options)} == {"a": None, "b": {"patient": "ann"}}


def test_a_policy_hides_settings_in_the_list_of_buckets(s3, bucket):
    deny(s3, bucket, "GetBucketTagging")
    (resource,) = send(bucket, "GET", f"/storage/v1/b?prefix={bucket.name}").json()["items"]
    assert resource.keys() & {"labels", "versioning"} == {"versioning"}


BUCKET_DEFAULTS = {
    **{name: [] for name in ("acl", "defaultObjectAcl", "cors")},
    **{name: {"enabled": False} for name in ("hierarchicalNamespace", "versioning")},
    **{name: {"mode": "Disabled"} for name in ("ipFilter", "objectRetention")},
    "autoclass": {"enabled": False, "terminalStorageClass": "NEARLINE"},
    "billing": {"requesterPays": False},
    "customPlacementConfig": {"dataLocations": []},
    "defaultEventBasedHold": False,
    "encryption": {
        "defaultKmsKeyName": "",
        "googleManagedEncryptionEnforcementConfig": {"restrictionMode": "NotRestricted"},
    },
    "iamConfiguration": {"uniformBucketLevelAccess": {"enabled": False}, "publicAccessPrevention": "inherited"},
    "labels": {},
    "lifecycle": {"rule": []},
    "location": "US",
    "logging": {},
    "retentionPolicy": None,
    "rpo": "DEFAULT",
    "softDeletePolicy": {"retentionDurationSeconds": "604800"},
    "storageClass": "STANDARD",
    "website": {},
}
"""Every field of a bucket that a client can set, as of the discovery document of November 2026."""
OBJECT_DEFAULTS = {
    "acl": [],
    "contexts": {"custom": {}},
    "eventBasedHold": False,
    "temporaryHold": False,
    "kmsKeyName": "",
}


def test_an_option_at_its_default_value_is_accepted(bucket):
    put(bucket, "a")
    calls = [
        ("POST", "/b?enableObjectRetention=false&predefinedAcl=", {"name": f"{bucket.name}2"} | BUCKET_DEFAULTS),
        ("PATCH", "/{}?predefinedAcl=&projection=full", BUCKET_DEFAULTS),
        ("PATCH", "/{}", send(bucket, "GET", "/{}?softDeleted=false").json()),
        ("GET", "/{}/o?filter=&softDeleted=false&includeTrailingDelimiter=false&versions=false", None),
        ("GET", "/{}/o/a?softDeleted=false&restoreToken=&alt=json&prettyPrint=true", None),
        ("PATCH", "/{}/o/a?overrideUnlockedRetention=false&predefinedAcl=", OBJECT_DEFAULTS),
        ("POST", f"/{{}}/o/a/rewriteTo/b/{bucket.name}/o/b?rewriteToken=&destinationKmsKeyName=", OBJECT_DEFAULTS),
        ("POST", "/{}/o/c/compose?kmsKeyName=", {"sourceObjects": [{"name": "a"}], "deleteSourceObjects": False}),
        ("POST", "/upload/{}/o?name=d&kmsKeyName=", {}),
    ]
    for method, path, body in calls:
        reply = send(bucket, method, path, json=body, headers={"Content-Encoding": "identity"})
        assert reply.status_code == 200, reply.text


def test_an_empty_list_of_rules_does_not_pretend_to_remove_those_of_an_s3_client(s3, bucket):
    s3.put_bucket_cors(
        Bucket=bucket.name, CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}
    )
    assert "which an S3 client has set" in send(bucket, "PATCH", "/{}", json={"cors": []}).text


def test_uniform_access_is_kept_and_turns_off_the_acls_of_s3(client, s3, bucket):
    name = f"{bucket.name}2"
    send(bucket, "POST", "/b", json={"name": name, "iamConfiguration": {"bucketPolicyOnly": {"enabled": True}}})
    uniform = client.get_bucket(name)
    uniform.labels = {"team": "shop"}
    uniform.patch()
    assert uniform.iam_configuration.uniform_bucket_level_access_enabled
    with pytest.raises(s3.exceptions.ClientError, match="AccessControlListNotSupported"):
        s3.put_bucket_acl(Bucket=name, ACL="public-read")
    uniform.iam_configuration.uniform_bucket_level_access_enabled = False
    uniform.patch()
    assert not uniform.iam_configuration.uniform_bucket_level_access_enabled


def test_the_paths_of_the_node_client_lack_the_version(bucket):
    put(bucket, "a/b", b"abc")
    assert send(bucket, "GET", f"/b/{bucket.name}/o/a%2Fb?alt=media").content == b"abc"
    assert [item["name"] for item in send(bucket, "GET", f"/b/{bucket.name}/o").json()["items"]] == ["a/b"]
    assert send(bucket, "GET", f"/b?prefix={bucket.name}").json()["items"][0]["name"] == bucket.name


def test_a_deletion_by_the_node_client_has_options_of_its_http_library(bucket):
    blob = put(bucket, "a")
    path = "/{}/o/a?responseType=text&validateStatus=%28status%29+%3D%3E+true"
    assert send(bucket, "DELETE", f"{path}&ifGenerationMatch=1").status_code == 412
    assert send(bucket, "DELETE", path).status_code == 204
    assert not blob.exists()


def test_an_etag_has_the_form_of_the_real_service_and_one_of_an_earlier_release_still_matches(bucket):
    assert etag_of(BlobObject(generation=1712568938633012)) == "CLSu9rmosoUDEAE="  # from the real service
    blob = put(bucket, "a")
    for etag, status in ((blob.etag, 304), (f"{blob.generation:x}.1", 304), (f"{blob.generation:x}.2", 200)):
        assert send(bucket, "GET", "/{}/o/a", headers={"If-None-Match": etag}).status_code == status


@pytest.mark.parametrize(
    ("path", "options", "named"),
    [
        ("/{}/notificationConfigs", {}, "notificationConfigs"),
        ("/batch/storage/v1", {"headers": {"If-Match": "1"}}, "if-match"),
        ("/{}/o/a/moveTo/o/b", {"json": {"cacheControl": "private"}}, "cacheControl"),
        ("/{}/o/a/compose", {"headers": {"X-Goog-Hash": "md5=AAAA"}}, "x-goog-hash"),
        ("/upload/{}/o?name=a&uploadType=resumable", {"json": {"customTime": "today"}}, "customTime"),
        ("/bucket/key", {}, "XML API"),
        ("/storage/v1/b", {"json": {"name": "abc", "lifecycle": {"rule": [{}]}}}, "lifecycle"),
        ("/b", {"json": {"name": "abc", "iamConfiguration": {"publicAccessPrevention": "enforced"}}}, "enforced"),
        ("/b", {"json": {"name": "abc", "softDeletePolicy": {"retentionDurationSeconds": "1"}}}, "softDeletePolicy"),
        ("/upload/{}/o?name=a&softDeleted=true", {}, "softDeleted"),
        ("/storage/v1/b", {"data": '{"a":' + "[" * 100_000}, "JSON"),
        ("/upload/{}/o?name=a&kmsKeyName=k", {}, "kmsKeyName"),
        ("/upload/{}/o?name=a&predefinedAcl=publicRead", {}, "publicRead"),
        ("/upload/{}/o?name=a&ifGenerationMatch=x", {}, "ifGenerationMatch"),
        ("/upload/{}/o?name=a&fields=a)", {}, "fields"),
        ("/upload/{}/o?name=" + "a" * 1025, {}, "1024"),
        ("/upload/{}/o?name=a", {"headers": {"X-Goog-Encryption-Key": "k"}}, "x-goog-encryption-key"),
        ("/upload/{}/o?name=a", {"headers": {"X-Goog-Hash": "md5=AAAA"}}, "MD5"),
        ("/upload/{}/o?name=a&uploadType=multipart", {}, "boundary"),
        ("/upload/{}/o?name=a&uploadType=resumable", {"json": {"temporaryHold": True}}, "temporaryHold"),
        ("/upload/{}/o?name=a&uploadType=resumable", {"json": {"contentType": "a\r\nb: c"}}, "contentType"),
    ],
    ids=lambda value: str(value)[:20],
)
@pytest.mark.usefixtures("without_garbage_collection")
def test_a_refusal_names_its_cause_and_changes_nothing(bucket, path, options, named):
    error = send(bucket, "POST", path, **options).json()["error"]
    assert (error["code"], named in error["message"], names(bucket)) == (400, True, [])


@pytest.mark.parametrize(
    "path", ["/storage/v1/b", "/batch/storage/v1", "/upload/storage/v1/b/abc/o?uploadType=multipart"]
)
def test_a_large_body_is_refused_before_it_is_sent(client, path):
    with closing(http.client.HTTPConnection(client.api_endpoint.removeprefix("http://"), timeout=60)) as connection:
        connection.request("POST", path, headers={"Content-Length": str(1 << 30)})
        assert connection.getresponse().status == 413


def test_a_project_lists_its_own_buckets_and_those_without_a_project(client, s3):
    """Google's client documents `list_buckets` as "all buckets in the project". Their names are global all the same."""
    for project in ("shop", "bank"):
        client.create_bucket(f"owned-by-{project}", project=project)
    s3.create_bucket(Bucket="owned-by-all")

    def listed(project):
        buckets = client.list_buckets(prefix="owned-by-", project=project, page_size=1)
        return [bucket.name.removeprefix("owned-by-") for bucket in buckets]

    assert (listed("shop"), listed("<none>")) == (["all", "shop"], ["all", "bank", "shop"])
    with pytest.raises(exceptions.Conflict):
        client.create_bucket("owned-by-shop", project="bank")
