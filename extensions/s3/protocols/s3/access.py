"""Decides whether an S3 request is allowed.

The sender is the cluster's *owner*, who signs with the cluster's secret and has the user name `USER`; a named
*credential*; or anonymous. A credential has *grants*, each of which gives a *right* (such as read, write or admin) on
resource names. For grants, the service is "blob", an object has the name BUCKET/KEY, and a bucket the name BUCKET/.
An *operation* is a call of the S3 API, and an *action* is the name by which a bucket policy refers to it.

1. A Deny in the bucket's policy refuses the request.
2. Otherwise, the owner may do everything, and a credential what its grants allow.
3. The bucket's policy and ACLs may allow more, also to anonymous requests, but only `actions.SHAREABLE_ACTIONS`.

Invariant: only a credential with the right `admin` on a bucket or an object can share it, or let others share it.

A request that steps 1 and 2 allow may be checked against cached bucket settings, which can be a few seconds old. Step 3
and every refusal use the current settings.
"""

from contextlib import suppress
from typing import NamedTuple

from tenfold.client.blob.operations import MISSING_OBJECT_ERRORS
from tenfold.client.blob.state import s3_error_name
from tenfold.cluster.access.grants import Right, right_for
from tenfold.cluster.errors import PermissionDenied, TenfoldError
from tenfold.cluster.protocols import USER
from tenfold.extensions.s3.policies import actions
from tenfold.extensions.s3.policies.arns import bucket_arn
from tenfold.extensions.s3.policies.bucket_policy import AccessRequest, Effect, global_context, parse_policy
from tenfold.extensions.s3.policies.conditions import CREATION_KEYS, HEADER_KEYS, OBJECT_TAG, QUERY_KEYS
from tenfold.extensions.s3.protocols.s3 import acls
from tenfold.extensions.s3.protocols.s3.call import Call
from tenfold.extensions.s3.protocols.s3.errors import LONG_QUOTED_VALUE_MAX, S3Error
from tenfold.extensions.s3.protocols.s3.stored_settings import is_requester_pays
from tenfold.proto.gen.blob_pb2 import BlobAcl, BlobObject, BlobSettings

OPEN_TO_USERS_OF_A_BUCKET = frozenset(("HeadBucket", "GetBucketLocation"))
"""Clients send these before anything else, so a right on any key of the bucket suffices."""
CHECKED_BY_HANDLER = frozenset(("PostObject", "DeleteObjects"))
"""These operations name their keys in the body, so their handlers check the rights."""
UPLOAD_CONTINUATIONS = frozenset(("UploadPart", "UploadPartCopy", "CompleteMultipartUpload"))
"""These operations lack the headers of CreateMultipartUpload, so a policy's conditions on those cannot refuse them."""


class RequiredAction(NamedTuple):
    """An action that a request must be allowed to perform, and the right with which a credential may perform it.

    `key` is "" for an action on the bucket itself, and `version` is "" unless the request names a version.
    """

    action: str
    right: Right
    bucket: str
    key: str = ""
    version: str = ""


async def authorize(call: Call) -> None:
    """Refuse a request unless its sender may run its operation on the bucket or the object that its URL names.

    If the decision depended on the object's ACL or tags, that object is stored in `call.authorized_object`. The
    operations in `CHECKED_BY_HANDLER` are not checked here.
    """
    operation = call.request.operation
    if operation in CHECKED_BY_HANDLER:
        return
    action = actions.ACTION_OF_OPERATION[operation]
    right = right_for("s3", operation) or Right.ADMIN
    if operation in ("ListBuckets", "CreateBucket"):  # No bucket's policy or ACL applies to these.
        call.require_right(right, "blob", f"{call.bucket}/" if call.bucket else "")
    elif not call.key:
        await require(call, RequiredAction(action, right, call.bucket))
    else:
        call.authorized_object = await require_on_object(call, action, right)
        if operation == "GetObjectAttributes" and call.bucket_settings.policy:
            await require_on_object(call, operation, right)  # AWS requires both actions.


async def require_on_object(call: Call, action: str, right: Right) -> BlobObject | None:
    """Raise unless the sender may perform `action` on the object or version that the request names.

    Returns the object if the decision depended on its ACL or tags, and otherwise None.
    """
    version = call.arguments.get("versionId", "")
    return await require(
        call, RequiredAction(actions.versioned_action(action, version), right, call.bucket, call.key, version)
    )


async def require_to_set_acl(call: Call, acl: BlobAcl | None) -> None:
    """Refuse a request that gives its object an ACL, unless the sender may set it.

    A public ACL needs the right `admin`, and any other the right `write`. The default ACL, None, is not checked.
    """
    if acl is not None:
        await require_on_object(call, "PutObjectAcl", Right.ADMIN if acls.is_public(acl) else Right.WRITE)


async def bypasses_governance(call: Call, key: str) -> bool:
    """Return whether the request asks to ignore a GOVERNANCE retention period on a key, and its sender may do so.

    The sender must have the right `admin` on the key, and the bucket's policy must not deny the action.
    """
    if call.headers.get("x-amz-bypass-governance-retention", "").lower() != "true":
        return False
    need = RequiredAction(actions.BYPASS_GOVERNANCE, Right.ADMIN, call.bucket, key)
    return _is_granted(call, need) and await permits(call, need)


async def permits(call: Call, need: RequiredAction) -> bool:
    """Return whether the sender may perform an action."""
    try:
        await require(call, need)
    except S3Error, PermissionDenied:
        return False
    return True


async def permits_without_lookup(call: Call, need: RequiredAction) -> bool:
    """Return whether the sender's own rights and the cached policy allow an action. Sharing may allow more."""
    return _is_granted(call, need) and await _cached_policy_permits(call, need)


async def require(call: Call, need: RequiredAction) -> BlobObject | None:
    """Raise AccessDenied or PermissionDenied unless the sender may perform an action.

    If the decision depended on the object's existence, ACL or tags, return it. A read must then serve exactly this one.
    For the request's own bucket, `call.bucket_settings` is updated as well.
    """
    is_granted = _is_granted(call, need)
    if is_granted and await _cached_policy_permits(call, need):
        return None
    try:
        settings = await call.read_settings(need.bucket)
    except TenfoldError as error:
        if s3_error_name(error) == "NoSuchBucket" and not (is_granted or call.is_anonymous):
            raise _refusal(call, need) from None  # A credential gets the same error as for a bucket that exists.
        raise
    return await _decide(call, need, settings, is_granted=is_granted)


async def _cached_policy_permits(call: Call, need: RequiredAction) -> bool:
    """Return whether the cached settings show that the bucket's policy does not deny an action.

    This is the usual case, and saves a read. False means only that the current settings must decide, as they also must
    if the policy tests object tags. A policy cannot stop the owner from managing that policy. For the request's own
    bucket, this updates `call.bucket_settings`.
    """
    settings = await call.blob.cached_settings(need.bucket)
    if need.bucket == call.bucket:
        call.bucket_settings = settings
    if not settings.policy:
        return True
    if _sender_name(call) == USER and need.action in actions.POLICY_MANAGEMENT:
        return True
    policy = parse_policy(settings.policy, need.bucket)
    return not policy.reads_object_tags and policy.decide(_policy_question(call, need, None)) is not Effect.DENY


async def _decide(call: Call, need: RequiredAction, settings: BlobSettings, *, is_granted: bool) -> BlobObject | None:
    """Apply the policy, the bucket's ACL and the object's ACL, in this order. Raises an error if they refuse.

    `is_granted` says whether the sender's own rights cover the need. Returns the object if its ACL or tags were read,
    and otherwise None.
    """
    if call.is_anonymous and is_requester_pays(settings):
        raise S3Error("AccessDenied", "The request is not signed, and the bucket has Requester Pays turned on.")
    policy = parse_policy(settings.policy, need.bucket)
    reads_tags = bool(need.key) and policy.reads_object_tags
    stored = await _find_object(call, need) if reads_tags else None
    effect = policy.decide(_policy_question(call, need, stored))
    if effect is Effect.DENY:
        raise S3Error("AccessDenied", f"The bucket policy denies s3:{need.action} on {_resource_arn(need)}.")
    # S3's RestrictPublicBuckets setting keeps a public policy from allowing anonymous requests.
    is_restricted = call.is_anonymous and settings.public_access_block.restrict_buckets and policy.is_public
    is_shared = effect is Effect.ALLOW and need.action in actions.SHAREABLE_ACTIONS and not is_restricted
    if is_shared and not is_granted and need.action.startswith("GetObject"):
        stored = stored or await _find_object(call, need)
        if stored is None and not await permits(call, RequiredAction("ListBucket", Right.READ, need.bucket)):
            raise _refusal(call, need)  # As on AWS, only a sender who may list the bucket learns that a key is missing.
    if is_granted or is_shared or _bucket_acl_allows(call, need.action, settings):
        return stored
    # Only the object's own ACL can still allow the action.
    permission = actions.OBJECT_PERMISSIONS.get(need.action)
    if permission is None or not acls.acls_are_enabled(settings):
        raise _refusal(call, need)
    if not reads_tags:  # Otherwise the object has been looked up already.
        stored = await _find_object(call, need)
    return _require_object_acl(call, need, settings, stored, permission)


def _require_object_acl(
    call: Call, need: RequiredAction, settings: BlobSettings, stored: BlobObject | None, permission: str
) -> BlobObject:
    """Return `stored` if its ACL gives the sender `permission`, and otherwise raise an error.

    `stored` is None if the object is missing. A sender who may list the bucket then gets NoSuchKey or NoSuchVersion
    instead of a refusal.
    """
    if stored is None and _bucket_acl_allows(call, "ListBucket", settings):  # A listing would reveal the absence too.
        raise S3Error("NoSuchVersion" if need.version else "NoSuchKey", f"The bucket has no {need.key!r}.")
    if stored is None or not acls.grants(stored.about.acl, permission, is_anonymous=call.is_anonymous):
        raise _refusal(call, need)
    return stored


def _is_granted(call: Call, need: RequiredAction) -> bool:
    """Return whether the sender is the owner, or a credential whose grants cover the need.

    For the operations in OPEN_TO_USERS_OF_A_BUCKET, the right on any key of the bucket is enough.
    """
    credential = call.request.credential
    if credential is None:
        return not call.is_anonymous
    if call.request.operation in OPEN_TO_USERS_OF_A_BUCKET:
        with suppress(TenfoldError):
            credential.require_some(need.right, "blob", f"{need.bucket}/")
            return True
    return credential.allows(need.right, "blob", _granted_name(call, need))


def _granted_name(call: Call, need: RequiredAction) -> str:
    """Return the resource name on which a credential needs its right: BUCKET/KEY, or BUCKET/PREFIX for a listing."""
    is_listing = need.action in actions.LISTING_ACTIONS
    return f"{need.bucket}/{call.arguments.get('prefix', '') if is_listing else need.key}"


def _bucket_acl_allows(call: Call, action: str, settings: BlobSettings) -> bool:
    """Return whether the bucket's ACL allows an action.

    Setting the ACL or the tags of an object as part of its creation counts as PutObject.
    """
    if action in ("PutObjectAcl", "PutObjectTagging") and call.request.operation != action:
        action = "PutObject"
    permission = actions.BUCKET_PERMISSIONS.get(action, "")
    return acls.acls_are_enabled(settings) and acls.grants(settings.acl, permission, is_anonymous=call.is_anonymous)


async def _find_object(call: Call, need: RequiredAction) -> BlobObject | None:
    """Return the object that a need names, or None if there is none."""
    try:
        return await call.blob.find(need.bucket, need.key, version=need.version)
    except TenfoldError as error:
        if s3_error_name(error) in MISSING_OBJECT_ERRORS:
            return None
        raise


def _refusal(call: Call, need: RequiredAction) -> Exception:
    """Return the error for a sender who is not allowed the action: PermissionDenied, or AccessDenied if anonymous."""
    if (credential := call.request.credential) is not None:
        name = _granted_name(call, need)[:LONG_QUOTED_VALUE_MAX]
        return credential.refusal(f"{need.right.label} on blob {name!r}")
    return S3Error("AccessDenied", f"The request is not signed, and s3:{need.action} is not public here.")


def _sender_name(call: Call) -> str:
    """Return the name of the sender, or "" for an anonymous request."""
    if call.request.credential is not None:
        return call.request.credential.name
    return "" if call.is_anonymous else USER


def _resource_arn(need: RequiredAction) -> str:
    return bucket_arn(f"{need.bucket}/{need.key}" if need.key else need.bucket)


def _policy_question(call: Call, need: RequiredAction, stored: BlobObject | None) -> AccessRequest:
    """Return the request in the form that a policy evaluates, with the value of each condition key that it has.

    `stored` is the object whose tags the policy may test, or None if it was not read or does not exist.
    """
    request = call.request
    user = _sender_name(call)
    values = {
        "s3:versionid": need.version or None,
        **{key: call.headers.get(header) for key, header in HEADER_KEYS.items()},
    }
    if need.action in actions.LISTING_ACTIONS:
        values |= {key: call.arguments.get(parameter) for key, parameter in QUERY_KEYS.items()}
    if stored is not None:
        values |= {OBJECT_TAG + tag.name: tag.value for tag in stored.about.tags}
    context = global_context(request, user) | {key: value for key, value in values.items() if value is not None}
    continues_upload = request.operation in UPLOAD_CONTINUATIONS and need.action == "PutObject"
    return AccessRequest(
        user, need.action, _resource_arn(need), context, CREATION_KEYS if continues_upload else frozenset()
    )
