"""Applies the Deny statements of bucket policies to the requests of the Python client and of typed gRPC.

The blob store calls this module (see node/engines/blob/policies.py). A policy sees a request as every S3 action that
could have the same effect. Its Allow statements have no effect here.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.protocols import USER
from tenfold.extensions.s3.error import S3Error
from tenfold.extensions.s3.policies.actions import (
    BYPASS_GOVERNANCE,
    LISTING_ACTIONS,
    POLICY_ACTIONS,
    POLICY_MANAGEMENT,
    VERSION_ACTIONS,
)
from tenfold.extensions.s3.policies.arns import bucket_arn
from tenfold.extensions.s3.policies.bucket_policy import AccessRequest, Effect, parse_policy, sender_context
from tenfold.node.engines.blob.requests import SetDescription
from tenfold.proto.gen.blob_pb2 import BlobAbout, BlobOp, BlobQuery, BlobSettings

IsTagged = Callable[[str, str, str], bool]
"""Returns whether the object with this bucket, key and version has tags."""

READ_ACTIONS = frozenset(action for action in POLICY_ACTIONS if action.startswith("GetObject")) | LISTING_ACTIONS
UNKNOWN_KEYS = frozenset({"aws:sourceip"})
"""The store does not see the caller's connection."""
TRANSPORT = {"aws:securetransport": "true"}
"""A connection to a node's port either uses TLS or does not leave the host."""
ACTIONS_OF_DESCRIPTION = {
    "tags": ("PutObjectTagging",),
    "acl": ("PutObjectAcl",),
    "lock": ("PutObjectRetention", "PutObjectLegalHold"),
}
"""The actions that write the fields of BlobAbout. Every other field belongs to PutObject."""
ACTIONS_OF_SETTING = {
    "versioning": ("PutBucketVersioning",),
    "encrypted": ("PutEncryptionConfiguration",),
    "rules": ("PutLifecycleConfiguration",),
    "notices": ("PutBucketNotification",),
    "tags": ("PutBucketTagging",),
    "policy": ("PutBucketPolicy", "DeleteBucketPolicy"),
}
"""The actions that write the fields of BlobSettings. Every other field needs all of CONFIGURATION_ACTIONS."""
CONFIGURATION_ACTIONS = sorted(
    action for action in POLICY_ACTIONS if action.startswith("Put") and not action.startswith("PutObject")
)


class Need(NamedTuple):
    """An action on an object, or on the bucket if `key` is ""."""

    action: str
    bucket: str
    key: str = ""


def check(request: BlobOp | BlobQuery, policies: Mapping[str, str], is_tagged: IsTagged) -> None:
    """Raise PermissionDenied if a policy denies `request.caller` an action of the request. `policies` is by bucket."""
    user = request.caller
    context = sender_context(user) | TRANSPORT
    if isinstance(request, BlobOp):
        needs = _needs_of_op(request, is_tagged)
    else:
        needs = _needs_of_query(request, is_tagged)
        if request.kind in (BlobQuery.LIST, BlobQuery.UPLOADS):
            context |= {"s3:prefix": request.prefix, "s3:max-keys": str(request.count)}
            context |= {"s3:delimiter": request.delimiter} if request.delimiter else {}
        lists_metadata = request.kind == BlobQuery.LIST and request.detailed
        if lists_metadata and _may_deny(policies[request.bucket], request.bucket, user, frozenset({"GetObject"})):
            raise TenfoldError(Code.PERMISSION_DENIED, f"the bucket's policy may deny {user!r} the listed metadata")
    for action, bucket, key in needs:
        if user == USER and action in POLICY_MANAGEMENT:
            continue
        arn = bucket_arn(f"{bucket}/{key}" if key else bucket)
        question = AccessRequest(user, action, arn, context, is_s3=False, unknown_keys=UNKNOWN_KEYS)
        try:
            is_denied = parse_policy(policies.get(bucket, ""), bucket).decide(question) is Effect.DENY
        except S3Error:  # The policy cannot be evaluated.
            is_denied = True
        if is_denied:
            raise TenfoldError(Code.PERMISSION_DENIED, f"the bucket's policy denies {user!r} s3:{action} on {arn}")


def may_deny_owners_reads(policy: str, bucket: str) -> bool:
    """Return whether there is any read of objects that a policy could deny to the cluster's owner."""
    return _may_deny(policy, bucket, USER, READ_ACTIONS)


def _may_deny(policy: str, bucket: str, user: str, actions: frozenset[str]) -> bool:
    try:
        return any(statement.may_deny(user, actions) for statement in parse_policy(policy, bucket).statements)
    except S3Error:
        return True


def _needs_of_op(op: BlobOp, is_tagged: IsTagged) -> Iterator[Need]:
    """Yield the actions of an operation. No policy applies to creating a bucket, or to the store's maintenance."""
    match op.kind:
        case BlobOp.PUT | BlobOp.COPY | BlobOp.BEGIN_UPLOAD | BlobOp.PUT_PART | BlobOp.COMPLETE_UPLOAD:
            yield Need("PutObject", op.bucket, op.key)
            yield from _description_needs(op)
        case BlobOp.SET_DESCRIPTION:
            yield from _description_needs(op)
        case BlobOp.CHECK:
            yield from _read_needs(op.bucket, op.key, op.version, is_tagged)
        case BlobOp.ABORT_UPLOAD:
            yield Need("AbortMultipartUpload", op.bucket, op.key)
        case BlobOp.DELETE_BUCKET:
            yield Need("DeleteBucket", op.bucket)
        case BlobOp.CONFIGURE_BUCKET:
            for field in _written_fields(op.fields, op.settings):
                yield from (Need(action, op.bucket) for action in ACTIONS_OF_SETTING.get(field, CONFIGURATION_ACTIONS))
    if op.kind == BlobOp.COPY:
        yield from _read_needs(op.source.bucket, op.source.key, op.source.version, is_tagged)
        if not op.HasField("about") and is_tagged(op.source.bucket, op.source.key, op.source.version):
            yield Need("PutObjectTagging", op.bucket, op.key)
    for target in op.targets:
        yield from _on_version("DeleteObject", op.bucket, target.key, target.version)
    if op.bypass_governance:
        yield from (
            Need(BYPASS_GOVERNANCE, op.bucket, key) for key in [target.key for target in op.targets] or [op.key]
        )


def _needs_of_query(query: BlobQuery, is_tagged: IsTagged) -> Iterator[Need]:
    """Yield the actions of a query. Reading the settings needs none, because every upload does that."""
    match query.kind:
        case BlobQuery.GET if query.generation:  # It may select any version.
            yield from _read_needs(query.bucket, query.key, str(query.generation), lambda *_: True)
        case BlobQuery.GET:
            yield from _read_needs(query.bucket, query.key, query.version, is_tagged)
        case BlobQuery.LIST:
            yield Need("ListBucket", query.bucket)
            if query.versions:
                yield Need("ListBucketVersions", query.bucket)
        case BlobQuery.UPLOADS:
            yield Need("ListBucketMultipartUploads", query.bucket)
        case BlobQuery.PARTS:  # The answer says where the data of the parts is.
            yield from (Need(action, query.bucket, query.key) for action in ("ListMultipartUploadParts", "GetObject"))


def _read_needs(bucket: str, key: str, version: str, is_tagged: IsTagged) -> Iterator[Need]:
    """Yield the actions that read an object's record, which includes its tags."""
    yield from _on_version("GetObject", bucket, key, version)
    if is_tagged(bucket, key, version):
        yield from _on_version("GetObjectTagging", bucket, key, version)


def _description_needs(op: BlobOp) -> Iterator[Need]:
    cleared = SetDescription.decode(op).fields if op.kind == BlobOp.SET_DESCRIPTION else op.fields
    for field in _written_fields(cleared, op.about):
        for action in ACTIONS_OF_DESCRIPTION.get(field, ("PutObject",)):
            yield from _on_version(action, op.bucket, op.key, op.version)


def _written_fields(cleared: Iterable[str], values: BlobAbout | BlobSettings) -> list[str]:
    """Return the fields that an operation clears or sets."""
    return [*cleared, *(field.name for field, _ in values.ListFields())]


def _on_version(action: str, bucket: str, key: str, version: str) -> Iterator[Need]:
    """Yield an action on an object. A version may be the current one, so a request that names one counts as both."""
    yield Need(action, bucket, key)
    if version and action in VERSION_ACTIONS:
        yield Need(VERSION_ACTIONS[action], bucket, key)
