"""Decides whether a call is allowed: the sender's grants must cover it, and no S3 bucket policy may deny it.

A policy sees a call as every S3 action that could have the same effect. Its Allow statements have no effect here.
"""

from collections.abc import Iterator

from tenfold.client.blob.state import s3_error_name
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.protocols import USER
from tenfold.extensions.gcs.protocols.gcs.call import Call
from tenfold.extensions.gcs.protocols.gcs.errors import GcsError
from tenfold.extensions.s3.policies.actions import LISTING_ACTIONS, VERSION_ACTIONS
from tenfold.extensions.s3.policies.arns import bucket_arn
from tenfold.extensions.s3.policies.bucket_policy import AccessRequest, Effect, global_context, parse_policy
from tenfold.extensions.s3.protocols.s3.errors import S3Error
from tenfold.node.faults.hook import RequestHook
from tenfold.proto.gen.blob_pb2 import BlobQuery

ACTIONS_OF_OPERATION: dict[str, tuple[str, ...]] = {
    "objects.get": ("GetObject",),
    "objects.list": ("ListBucket",),
    "objects.delete": ("DeleteObject",),
    **dict.fromkeys(("objects.patch", "objects.update"), ("GetObject", "PutObject")),
    **dict.fromkeys(("objects.copy", "objects.rewrite", "objects.move", "objects.compose"), ("PutObject",)),
    **dict.fromkeys(("objects.insert", "uploads.start", "uploads.write"), ("PutObject",)),
    "uploads.cancel": ("AbortMultipartUpload",),
    "buckets.get": ("GetBucketLocation",),
    "buckets.delete": ("DeleteBucket",),
    **dict.fromkeys(("buckets.list", "buckets.insert", "buckets.patch"), ()),
}
"""The actions on the call's own bucket or object. `_actions` adds those that depend on its arguments."""
WRITE_ACTION_OF_FIELD = {
    "labels": "PutBucketTagging",
    "versioning": "PutBucketVersioning",
    "iamConfiguration": "PutBucketOwnershipControls",
}
READ_ACTION_OF_FIELD = {
    "iamConfiguration": "GetBucketOwnershipControls",
    "labels": "GetBucketTagging",
    "location": "GetBucketLocation",
    "versioning": "GetBucketVersioning",
}
CONDITION_KEY_OF_PARAMETER = {"prefix": "s3:prefix", "delimiter": "s3:delimiter", "maxResults": "s3:max-keys"}


async def authorize(call: Call, hook: RequestHook) -> None:
    """Raise PermissionDenied or GcsError unless the sender may make a call."""
    if call.http.credential is not None:
        _check_grants(call, call.http.credential, hook)
    for action, bucket, key in _actions(call):
        try:
            await _check_policy(call, action, bucket, key)
        except TenfoldError as error:
            if s3_error_name(error) != "NoSuchBucket":  # The handler reports that.
                raise


def unreadable_fields(call: Call, bucket: str, policy: str) -> list[str]:
    """Return the fields of a bucket's resource that its policy hides from the sender."""
    return [name for name, action in READ_ACTION_OF_FIELD.items() if _denies(policy, call, action, bucket)]


def hides_metadata(call: Call, policy: str, key: str) -> bool:
    """Return whether a listing must leave out an object's custom metadata, because the sender may not read it."""
    actions = ("GetObject", "GetObjectVersion") if call.arguments.get("versions") == "true" else ("GetObject",)
    return any(_denies(policy, call, action, call.bucket, key) for action in actions)


def _check_grants(call: Call, credential: Credential, hook: RequestHook) -> None:
    if call.operation == "buckets.get":  # Clients send it before anything else, so a right on any key suffices.
        credential.require_some(Right.READ, "blob", f"{call.bucket}/")
        return
    key_or_prefix = call.key or call.arguments.get("prefix", "")
    hook.authorize(credential, call.operation, [f"{call.bucket}/{key_or_prefix}"] if call.bucket else [])
    for bucket, key in call.sources:
        credential.require(Right.WRITE if call.operation == "objects.move" else Right.READ, "blob", f"{bucket}/{key}")


def _actions(call: Call) -> Iterator[tuple[str, str, str]]:
    """Yield each action with its bucket and key. A generation may be live or noncurrent, so it counts as both."""
    actions = list(ACTIONS_OF_OPERATION[call.operation])
    if call.number("generation"):
        actions += [VERSION_ACTIONS[action] for action in actions if action in VERSION_ACTIONS]
    if call.arguments.get("versions") == "true":
        actions.append("ListBucketVersions")
    if call.operation == "buckets.patch":
        actions += [action for name, action in WRITE_ACTION_OF_FIELD.items() if name in call.document]
    for action in actions:
        yield action, call.bucket, call.key
    for bucket, key in call.sources:
        yield "GetObject", bucket, key
        if call.names_source_generation:
            yield "GetObjectVersion", bucket, key
        if call.operation == "objects.move":
            yield "DeleteObject", bucket, key


async def _check_policy(call: Call, action: str, bucket: str, key: str) -> None:
    """Raise GcsError for a denied action. As in S3, cached settings may allow it, but only current ones refuse it."""
    cached = await call.blob.cached_settings(bucket)
    if _denies(cached.policy, call, action, bucket, key):
        current = (await call.blob.run_query(BlobQuery.SETTINGS, bucket)).settings
        if _denies(current.policy, call, action, bucket, key):
            raise GcsError(f"The S3 bucket policy denies s3:{action} on {bucket}/{key}.", 403, "forbidden")


def _denies(policy: str, call: Call, action: str, bucket: str, key: str = "") -> bool:
    if not policy:
        return False
    user = USER if call.http.credential is None else call.http.credential.name
    context = global_context(call.http, user)
    if action in LISTING_ACTIONS:
        for parameter, condition_key in CONDITION_KEY_OF_PARAMETER.items():
            if parameter in call.arguments:
                context[condition_key] = call.arguments[parameter]
    question = AccessRequest(user, action, bucket_arn(f"{bucket}/{key}" if key else bucket), context, is_s3=False)
    try:
        return parse_policy(policy, bucket).decide(question) is Effect.DENY
    except S3Error:  # The policy cannot be evaluated.
        return True
