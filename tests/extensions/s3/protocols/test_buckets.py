"""Buckets, listings, lifecycle rules and event notifications through boto3, as AWS documents them."""

from datetime import UTC, datetime

import pytest
from botocore.exceptions import ClientError

from tenfold.proto.gen.blob_pb2 import BlobOp
from tests.extensions.s3.protocols.s3_world import (  # noqa: F401 - fixtures
    QUEUE_ARN,
    bucket_fixture,
    error_of,
    post_form,
    s3_fixture,
    world_fixture,
)

TAGS = [{"Key": "a", "Value": "b"}]


def test_buckets_are_listed_by_prefix_and_region_in_pages(world, s3, bucket):
    names = [f"listed-{number}" for number in range(3)]
    for name in names[:2]:
        s3.create_bucket(Bucket=name)
    s3.create_bucket(Bucket=names[2], CreateBucketConfiguration={"LocationConstraint": "EU"})
    pages = s3.get_paginator("list_buckets").paginate(Prefix="listed-", PaginationConfig={"PageSize": 2})
    assert [[row["Name"] for row in page["Buckets"]] for page in pages] == [names[:2], names[2:]]
    assert [row["Name"] for row in s3.list_buckets(Prefix="listed-", BucketRegion="eu-west-1")["Buckets"]] == names[2:]


def test_the_settings_of_a_new_bucket_are_returned(world, s3):
    name = {"Bucket": world.name()}
    configuration = {"LocationConstraint": "eu-west-2", "Tags": TAGS}
    s3.create_bucket(**name, CreateBucketConfiguration=configuration, ObjectOwnership="BucketOwnerEnforced")
    assert s3.get_bucket_location(**name)["LocationConstraint"] == s3.head_bucket(**name)["BucketRegion"] == "eu-west-2"
    assert s3.get_bucket_tagging(**name)["TagSet"] == TAGS
    (rule,) = s3.get_bucket_ownership_controls(**name)["OwnershipControls"]["Rules"]
    assert rule == {"ObjectOwnership": "BucketOwnerEnforced"}
    elsewhere = {"CreateBucketConfiguration": {"LocationConstraint": "eu-west-3"}}
    assert error_of(s3.create_bucket, **name, **elsewhere) == "BucketAlreadyOwnedByYou"
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}, "BucketKeyEnabled": True}]}
    s3.put_bucket_encryption(**name, ServerSideEncryptionConfiguration=rules)
    assert s3.get_bucket_encryption(**name)["ServerSideEncryptionConfiguration"] == rules


def test_names_and_locations_that_s3_refuses(s3):
    for name in ("a..b", "a.-b", "192.168.5.4", "xn--abc", "abc-s3alias"):
        assert error_of(s3.create_bucket, Bucket=name) == "InvalidBucketName", name
    for location in ("us-east-1", "the moon"):
        configuration = {"CreateBucketConfiguration": {"LocationConstraint": location}}
        assert error_of(s3.create_bucket, Bucket="located", **configuration) == "InvalidLocationConstraint"


# -- listings ----------------------------------------------------------------------------------------------------------


def test_listings_repeat_their_parameters(s3, bucket):
    for key in ("a b", "m/1", "m/2", "z"):
        s3.put_object(Bucket=bucket, Key=key)
    first = s3.list_objects(Bucket=bucket, Marker="a b")
    assert first["Marker"] == "a b" and "Owner" in first["Contents"][0]
    token = s3.list_objects_v2(Bucket=bucket, MaxKeys=1)["NextContinuationToken"]
    second = s3.list_objects_v2(Bucket=bucket, StartAfter="a+b", ContinuationToken=token)
    assert (second["StartAfter"], second["ContinuationToken"], second["KeyCount"]) == ("a+b", token, 3)
    assert "CommonPrefixes" not in s3.list_objects_v2(Bucket=bucket, Delimiter="/", StartAfter="m/1")
    assert error_of(s3.list_objects_v2, Bucket=bucket, ContinuationToken="!!") == "InvalidArgument"
    assert error_of(s3.list_objects_v2, Bucket=bucket, EncodingType="base64") == "InvalidArgument"
    s3.create_multipart_upload(Bucket=bucket, Key="a b")
    uploads = s3.list_multipart_uploads(Bucket=bucket, Prefix="a", EncodingType="url")
    assert (uploads["Prefix"], uploads["EncodingType"], uploads["Uploads"][0]["Key"]) == ("a", "url", "a%20b")


@pytest.mark.parametrize("deleting", [False, True])
def test_versions_are_paged_by_their_ids_even_while_they_are_deleted(s3, bucket, deleting):
    expected = []
    for status in ("Enabled", "Suspended", "Enabled"):
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
        expected.insert(0, s3.put_object(Bucket=bucket, Key="k").get("VersionId", "null"))
    listed = []
    markers = {}
    for _ in expected:
        page = s3.list_object_versions(Bucket=bucket, MaxKeys=1, **markers)
        listed.append(page["Versions"][0]["VersionId"])
        assert page.get("NextVersionIdMarker") == (listed[-1] if page["IsTruncated"] else None)
        markers = {"KeyMarker": "k", "VersionIdMarker": listed[-1]}
        if deleting:
            s3.delete_object(Bucket=bucket, Key="k", VersionId=listed[-1])
    assert listed == expected
    assert error_of(s3.list_object_versions, Bucket=bucket, VersionIdMarker=listed[0]) == "InvalidArgument"


# -- lifecycle ---------------------------------------------------------------------------------------------------------

DAYS = {"Expiration": {"Days": 1}}
ALL = {"Filter": {}}


def put_rules(s3, bucket, *rules):
    rules = [{"ID": str(number), "Status": "Enabled"} | rule for number, rule in enumerate(rules)]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    return rules


def test_rules_are_returned_as_they_were_sent(s3, bucket):
    rules = put_rules(
        s3,
        bucket,
        {"Prefix": "a"} | DAYS,
        {"Filter": {"Prefix": ""}, "Expiration": {"ExpiredObjectDeleteMarker": False}},
        {"Filter": {"And": {"Tags": TAGS}}, "Expiration": {"Date": datetime(2031, 1, 1, tzinfo=UTC)}},
        ALL | {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}},
    )
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    assert s3.create_multipart_upload(Bucket=bucket, Key="k")["AbortRuleId"] == "3"


def test_a_rule_waits_for_the_next_midnight(world, s3, monkeypatch):
    """The S3 User Guide's "Lifecycle rules: Based on an object's age" rounds so, with these times for a transition."""
    written, due = datetime(2014, 1, 15, 10, 30, tzinfo=UTC), datetime(2014, 1, 19, tzinfo=UTC)
    bucket = world.bucket(versions=True)

    def remaining_at(time_ms):
        monkeypatch.setattr(world.blob, "now_ms", lambda: time_ms)
        world.run(world.blob.execute(BlobOp.EXPIRE, bucket))
        listings = s3.list_objects_v2(Bucket=bucket), s3.list_object_versions(Bucket=bucket)
        uploads = s3.list_multipart_uploads(Bucket=bucket).get("Uploads", ())
        return listings[0]["KeyCount"], len(listings[1]["Versions"]), len(uploads)

    monkeypatch.setattr(world.blob, "now_ms", lambda: int(written.timestamp() * 1000))
    actions = {"Expiration": {"Days": 3}, "NoncurrentVersionExpiration": {"NoncurrentDays": 3}}
    put_rules(s3, bucket, ALL | actions | {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 3}})
    s3.put_object(Bucket=bucket, Key="k")
    s3.put_object(Bucket=bucket, Key="k")
    s3.create_multipart_upload(Bucket=bucket, Key="upload")
    assert remaining_at(int(due.timestamp() * 1000) - 1) == (1, 2, 1)
    assert 'expiry-date="Sun, 19 Jan 2014 00:00:00 GMT"' in s3.head_object(Bucket=bucket, Key="k")["Expiration"]
    assert remaining_at(int(due.timestamp() * 1000)) == (0, 1, 0)


def test_a_rule_of_the_python_client_is_returned(world, s3, bucket):
    world.run(world.blob.expire(bucket, "tmp/", after=60, unfinished=2 * 86400))
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    actions = DAYS | {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}}
    assert rule == {"ID": "tmp/", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}} | actions


@pytest.mark.parametrize(
    ("code", "rule"),
    [
        ("MalformedXML", DAYS),
        ("MalformedXML", ALL | DAYS | {"Prefix": "a"}),
        ("MalformedXML", DAYS | {"Filter": {"Prefix": "a", "ObjectSizeLessThan": 9}}),
        ("MalformedXML", ALL | {"Expiration": {"Days": 1, "ExpiredObjectDeleteMarker": True}}),
        ("MalformedXML", ALL | DAYS | {"NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 2}}),
        ("InvalidArgument", ALL | DAYS | {"ID": "a" * 256}),
        ("InvalidArgument", ALL | {"Expiration": {"Date": datetime(2031, 1, 1, 12, tzinfo=UTC)}}),
        ("InvalidArgument", DAYS | {"Filter": {"And": {"ObjectSizeGreaterThan": 9, "ObjectSizeLessThan": 9}}}),
        ("InvalidRequest", {"Filter": {"Tag": TAGS[0]}, "Expiration": {"ExpiredObjectDeleteMarker": True}}),
    ],
)
def test_rules_that_s3_refuses(s3, bucket, code, rule):
    assert error_of(lambda: put_rules(s3, bucket, rule)) == code


# -- events ------------------------------------------------------------------------------------------------------------


def subscription(*events, arn=QUEUE_ARN, **filters):
    rules = [{"Name": name, "Value": value} for name, value in filters.items()]
    return {"QueueArn": arn, "Events": list(events)} | ({"Filter": {"Key": {"FilterRules": rules}}} if rules else {})


def subscribe(s3, bucket, *subscriptions, **options):
    configuration = {"QueueConfigurations": subscriptions}
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=configuration, **options)


def records(world, bucket):
    return [record for message in world.messages(bucket) for record in message.get("Records", ())]


def test_an_event_is_named_after_the_request(world, s3, bucket):
    far = world.bucket("far")
    s3.put_object(Bucket=far, Key="k", Body=b"data")
    subscribe(s3, bucket, subscription("s3:ObjectCreated:Put", "s3:ObjectCreated:Copy", "s3:ObjectCreated:Post"))
    s3.put_object(Bucket=bucket, Key="k", Body=b"data")
    s3.copy_object(Bucket=bucket, Key="near", CopySource=f"{bucket}/k")
    s3.copy_object(Bucket=bucket, Key="far", CopySource=f"{far}/k")
    s3.copy_object(Bucket=bucket, Key="encrypted", CopySource=f"{bucket}/k", ServerSideEncryption="AES256")
    world.run(world.blob.copy(far, "k", bucket, "native"))
    post_form(**s3.generate_presigned_post(bucket, "form"))
    names = [record["eventName"].removeprefix("ObjectCreated:") for record in records(world, bucket)]
    assert names == ["Put", "Copy", "Copy", "Copy", "Copy", "Post"]


def test_a_test_event_comes_first_and_records_identify_their_request(world, s3, bucket):
    subscribe(s3, bucket, subscription("s3:ObjectCreated:*"))
    request_id = s3.put_object(Bucket=bucket, Key="k")["ResponseMetadata"]["RequestId"]
    test, message = world.messages(bucket)
    assert (test["Event"], test["Bucket"]) == ("s3:TestEvent", bucket)
    (record,) = message["Records"]
    assert record["requestParameters"] == {"sourceIPAddress": "127.0.0.1"}
    assert record["responseElements"]["x-amz-request-id"] == request_id
    assert record["userIdentity"] == record["s3"]["bucket"]["ownerIdentity"] == {"principalId": "tenfold"}
    assert record["s3"]["configurationId"]


def test_a_subscriber_gets_only_its_event_types_and_keys(world, s3):
    bucket = world.bucket(versions=True)
    subscribe(s3, bucket, subscription("s3:ObjectRemoved:Delete", prefix="day%3D1/my+"))
    for key in ("day=1/my film", "day=2/my film"):
        marker = s3.delete_object(Bucket=bucket, Key=key)["VersionId"]
        s3.delete_object(Bucket=bucket, Key=key, VersionId=marker)
    (record,) = records(world, bucket)
    assert (record["eventName"], record["s3"]["object"]["key"]) == ("ObjectRemoved:Delete", "day%3D1/my+film")


def test_destinations_are_validated_unless_that_is_skipped(world, s3, bucket):
    missing = subscription("s3:ObjectCreated:*", arn="arn:aws:sqs:eu-west-1:000000000000:missing") | {"Id": "one"}
    assert error_of(lambda: subscribe(s3, bucket, missing)) == "InvalidArgument"
    subscribe(s3, bucket, missing, SkipDestinationValidation=True)
    assert s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"] == [missing]
    assert not world.messages(bucket)


def test_notifications_that_s3_refuses(s3, bucket):
    created = "s3:ObjectCreated:*"
    put = "s3:ObjectCreated:Put"
    for subscriptions in (
        [subscription(created, arn="events")],
        [subscription(created, prefix="a"), subscription(put, prefix="ab", suffix=".jpg")],
        [subscription(created, prefix="a", Prefix="b")],
        [subscription(created, prefix=prefix) | {"Id": "same"} for prefix in "ab"],
    ):
        assert error_of(lambda both=subscriptions: subscribe(s3, bucket, *both)) == "InvalidArgument", subscriptions
    subscribe(s3, bucket, subscription(created, suffix=".jpg"), subscription(put, suffix=".png"))


def test_settings_without_effect_are_returned_as_they_were_set(s3, bucket):
    rule = {"ID": "r", "Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 0, "StorageClass": "GLACIER"}]}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [rule]
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "<index>"}})
    assert s3.get_bucket_website(Bucket=bucket)["IndexDocument"] == {"Suffix": "<index>"}
    s3.delete_bucket_website(Bucket=bucket)
    assert error_of(s3.get_bucket_website, Bucket=bucket) == "NoSuchWebsiteConfiguration"


def test_a_protection_that_would_not_be_applied_is_refused_by_name(s3, bucket):
    """botocore's model documents each setting, and that an empty BucketLoggingStatus disables logging."""

    def encrypt(**default):
        rules = [{"ApplyServerSideEncryptionByDefault": default}]
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules})

    logging = {"LoggingEnabled": {"TargetBucket": bucket, "TargetPrefix": "logs/"}}
    replication = {"Role": "r", "Rules": [{"Status": "Enabled", "Destination": {"Bucket": "b"}}]}
    for name, change in {
        "LoggingEnabled": lambda: s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus=logging),
        "replication": lambda: s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=replication),
        "KMSMasterKeyID": lambda: encrypt(SSEAlgorithm="aws:kms", KMSMasterKeyID="alias/cards"),
        "aws:kms:dsse": lambda: encrypt(SSEAlgorithm="aws:kms:dsse"),
    }.items():
        with pytest.raises(ClientError, match=f"NotImplemented.*{name}"):
            change()
    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={})
    s3.delete_bucket_replication(Bucket=bucket)
    encrypt(SSEAlgorithm="aws:kms")


def test_the_protections_that_an_earlier_release_stored_are_not_reported(world, s3):
    bucket = world.name()
    stored = {
        "logging": "<BucketLoggingStatus><LoggingEnabled /></BucketLoggingStatus>",
        "replication": "<ReplicationConfiguration><Role>r</Role></ReplicationConfiguration>",
        **{"encrypted": True, "kms_algorithm": "aws:kms", "kms_key": "alias/cards"},
    }
    world.run(world.blob.execute(BlobOp.CREATE_BUCKET, bucket, settings=stored))
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)
    assert error_of(s3.get_bucket_replication, Bucket=bucket) == "ReplicationConfigurationNotFoundError"
    (rule,) = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
    assert rule == {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
