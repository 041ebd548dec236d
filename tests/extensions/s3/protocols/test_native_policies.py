"""A bucket policy's Deny binds the Python client and typed gRPC, on one real node.

The actions are those of the S3 User Guide's "Required permissions for Amazon S3 API operations". In the IAM User
Guide's "Policy evaluation logic", an explicit Deny overrides every Allow.
"""

import json
import secrets
from contextlib import closing, nullcontext
from unittest.mock import AsyncMock, Mock

import boto3
import grpc
import pytest

from tenfold import Client, PermissionDenied, SyncClient, SyncLocalCluster
from tenfold.client.ui.connection import PRINCIPAL
from tenfold.client.ui.services.buckets import browse
from tenfold.client.ui.services.page import Query
from tenfold.proto.gen import api_pb2 as api
from tenfold.proto.gen.blob_pb2 import BlobOp

pytestmark = pytest.mark.long
ARN = "arn:aws:iam::000000000000:"
CALLS = {
    "GetObject": lambda blob, bucket: blob.get(bucket, "secret"),
    "GetObjectVersion": lambda blob, bucket: blob.get(bucket, "secret", version="null"),
    "GetObjectTagging": lambda blob, bucket: blob.stat(bucket, "secret"),
    "PutObject": lambda blob, bucket: blob.put(bucket, "secret", b"new"),
    "PutObjectTagging": lambda blob, bucket: blob.update_metadata(bucket, "secret", tags={}),
    "DeleteObject": lambda blob, bucket: blob.delete(bucket, "secret"),
    "ListBucket": lambda blob, bucket: blob.list(bucket),
    "PutLifecycleConfiguration": lambda blob, bucket: blob.expire(bucket, "", after=86400),
}


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=1, protocols=["s3"]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    env = cluster.env()
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
    with closing(session.client("s3", endpoint_url=env["AWS_ENDPOINT_URL"])) as s3:
        yield s3


@pytest.fixture(scope="module")
def owner(cluster):
    with SyncClient(cluster.addresses) as client:
        yield client


@pytest.fixture(scope="module")
def token(owner):
    return owner.access.create("intern", "admin:blob").token


@pytest.fixture(scope="module")
def intern(cluster, token):
    """It claims to be a client of the cluster itself, so only the node can tell the store its name."""
    with SyncClient(cluster.addresses, token=token, principal="tenfold-node") as client:
        yield client


@pytest.fixture
def bucket(s3):
    name = f"b-{secrets.token_hex(4)}"
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="secret", Body=b"old", Tagging="a=b")
    return name


def deny(s3, bucket, action, principal="user/intern", **elements):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/secret*"]
    statement = {
        "Effect": "Deny",
        "Principal": {"AWS": ARN + principal},
        "Action": f"s3:{action}",
        "Resource": resources,
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statement | elements}))


@pytest.mark.parametrize("action", CALLS)
def test_a_deny_refuses_its_action_to_its_principal(s3, owner, intern, bucket, action):
    deny(s3, bucket, action)
    with pytest.raises(PermissionDenied, match=f"denies 'intern' s3:{action} on"):
        CALLS[action](intern.blob, bucket)
    assert owner.blob.get(bucket, "secret") == b"old"
    intern.blob.put(bucket, "public", b"")
    CALLS[action](owner.blob, bucket)


def test_a_deny_binds_administrators_too(cluster, s3, owner, bucket):
    deny(s3, bucket, "DeleteObject", "root")
    with pytest.raises(PermissionDenied):
        owner.blob.delete(bucket, "secret")
    deny(s3, bucket, "DeleteObject", "user/admin")
    token = owner.access.create("admin", "admin:all").token
    with SyncClient(cluster.addresses, token=token) as admin, pytest.raises(PermissionDenied):
        admin.blob.delete(bucket, "secret")


@pytest.mark.parametrize("action", ["PutObject", "PutObjectTagging"])
async def test_an_empty_description_counts_as_a_write_of_all_that_it_clears(cluster, s3, token, bucket, action):
    deny(s3, bucket, action)
    async with Client(cluster.addresses, token=token) as client:
        with pytest.raises(PermissionDenied, match=f"s3:{action} on"):
            await client.blob._store.execute(BlobOp.SET_DESCRIPTION, bucket, key="secret")


async def test_a_deny_binds_the_dashboard(cluster, s3, bucket):
    deny(s3, bucket, "ListBucket", "root")
    async with Client(cluster.addresses, principal=PRINCIPAL) as client:
        with pytest.raises(PermissionDenied, match="s3:ListBucket"):
            await browse(Mock(client=AsyncMock(return_value=client)), Query(name=bucket))


def test_a_copy_within_a_shard_reads_its_source(s3, intern, bucket):
    intern.blob.create("copies")
    deny(s3, bucket, "GetObject")
    with pytest.raises(PermissionDenied, match="s3:GetObject"):
        intern.blob.copy(bucket, "secret", "copies", "k")


@pytest.mark.parametrize(
    ("principal", "condition", "is_denied"),
    [
        ("role/team/intern", {}, True),
        ("role/intern/other", {}, False),
        ("root", {"ArnLike": {"aws:PrincipalArn": ARN + "role/in*"}}, True),
        ("root", {"ArnEquals": {"aws:PrincipalArn": ARN + "role/team/intern"}}, True),
        ("root", {"ArnEquals": {"aws:PrincipalArn": ARN + "role/intern/other"}}, False),
        ("root", {"ArnNotEquals": {"aws:PrincipalArn": ARN + "user/intern"}}, False),
        ("root", {"Bool": {"aws:SecureTransport": False}}, False),
        ("root", {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}, True),
        ("root", {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}, True),
    ],
)
def test_principals_and_conditions(s3, intern, bucket, principal, condition, is_denied):
    deny(s3, bucket, "GetObject", principal, Condition=condition)
    with pytest.raises(PermissionDenied) if is_denied else nullcontext():
        intern.blob.get(bucket, "secret")


def test_a_deny_binds_typed_grpc_and_not_the_nodes_next_request(cluster, s3, token, bucket):
    deny(s3, bucket, "*Object")
    request = api.ObjectRequest(bucket=bucket, key="secret").SerializeToString()
    with grpc.insecure_channel(cluster.addresses["n1"]) as channel:
        for method in ("Download", "DeleteObject"):
            call = channel.unary_stream(f"/{api.DESCRIPTOR.package}.Blobs/{method}")
            with pytest.raises(grpc.RpcError, match="denies 'intern'") as refusal:
                list(call(request, metadata=[("authorization", f"Bearer {token}")], timeout=60))
            assert refusal.value.code() is grpc.StatusCode.PERMISSION_DENIED
    assert s3.get_object(Bucket=bucket, Key="secret")["Body"].read() == b"old"
