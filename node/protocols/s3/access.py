"""The rights that S3 requests need. An object has the name BUCKET/KEY, and a bucket the name BUCKET/.

A handler that learns of another resource, such as the source of a copy, checks it with `Call.require`.
"""

from __future__ import annotations

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right
from tenfold.node.faults.hook import RequestHook
from tenfold.node.protocols.s3.call import Call

LISTINGS = frozenset(("ListObjects", "ListObjectsV2", "ListObjectVersions", "ListMultipartUploads"))
OPEN_TO_USERS_OF_A_BUCKET = frozenset(("HeadBucket", "GetBucketLocation", "DeleteObjects"))
"""Clients send the first two before anything else. DeleteObjects checks each of its keys."""


def authorize(hook: RequestHook, credential: Credential, call: Call) -> None:
    """Raise PermissionDenied unless a credential may run the request's operation on what its URL names."""
    operation = call.request.operation
    if not call.bucket:
        hook.authorize(credential, operation, [])
    elif operation in OPEN_TO_USERS_OF_A_BUCKET:
        credential.require_some(hook.right_for(credential, operation), "blob", f"{call.bucket}/")
    elif operation in LISTINGS:
        hook.authorize(credential, operation, [f"{call.bucket}/{call.arguments.get('prefix', '')}"])
    elif hook.right_for(credential, operation) is Right.ADMIN:
        hook.authorize(credential, operation, [f"{call.bucket}/"])
    else:
        hook.authorize(credential, operation, [f"{call.bucket}/{call.key}"])
