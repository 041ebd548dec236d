"""What S3's clients are told: errors by their code, and what is the same for all buckets and objects."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

import structlog

from tenfold.client.blob import named
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.doors.aws import documents
from tenfold.node.doors.aws.documents import Tree
from tenfold.node.doors.aws.signature import TOLD
from tenfold.node.doors.http import Request, Response

XMLNS = "http://s3.amazonaws.com/doc/2006-03-01/"
SUM = "x-amz-checksum-"
OWNER = [("ID", "tenfold"), ("DisplayName", "tenfold")]

ERRORS = {
    **{code: (403, told) for code, told in TOLD.items()},
    "AccessControlListNotSupported": (400, "Everything belongs to the owner of the cluster's secret."),
    "AuthorizationQueryParametersError": (400, "X-Amz-Expires must be from 1 to 604800 seconds."),
    "BadDigest": (400, "The checksum is not that of the bytes that came."),
    "IncompleteBody": (400, "The body ended early."),
    "InternalError": (500, "Something went wrong in this node; its log says what."),
    "InvalidBucketName": (400, "A bucket's name has 3 to 63 characters: a-z, 0-9, hyphens and dots."),
    "InvalidPartNumber": (416, "The object has no such part."),
    "InvalidRange": (416, "The object does not reach so far."),
    "InvalidURI": (400, "The URL is not UTF-8."),
    "KeyTooLongError": (400, "A key has at most 1024 bytes."),
    "MalformedXML": (400, "The body is not the XML that is wanted."),
    "MetadataTooLarge": (400, "User metadata has at most 2048 bytes."),
    "MethodNotAllowed": (405, "Not with this method."),
    "NotImplemented": (501, "This is not supported."),
    "PreconditionFailed": (412, "The condition does not hold."),
    "SlowDown": (503, "Not now, or it is unknown whether it was done. Try again."),
    "XAmzContentSHA256Mismatch": (400, "x-amz-content-sha256 is not that of the bytes that came."),
    "BucketNotEmpty": (409, ""),
    **dict.fromkeys(("NoSuchBucket", "NoSuchKey", "NoSuchUpload", "NoSuchVersion"), (404, "")),
    **dict.fromkeys(("EntityTooSmall", "InvalidPart", "InvalidPartOrder"), (400, "")),
}
"""Their status, and what is said where nothing better is known."""
NONE = {
    "cors": "NoSuchCORSConfiguration",
    "encryption": "ServerSideEncryptionConfigurationNotFoundError",
    "lifecycle": "NoSuchLifecycleConfiguration",
    "object-lock": "ObjectLockConfigurationNotFoundError",
    "ownershipControls": "OwnershipControlsNotFoundError",
    "policy": "NoSuchBucketPolicy",
    "publicAccessBlock": "NoSuchPublicAccessBlockConfiguration",
    "replication": "ReplicationConfigurationNotFoundError",
    "policyStatus": "NoSuchBucketPolicy",
    "retention": "NoSuchObjectLockConfiguration",
    "legal-hold": "NoSuchObjectLockConfiguration",
    "tagging": "NoSuchTagSet",
    "website": "NoSuchWebsiteConfiguration",
}
"""What a bucket or object may not have, or never has, and how that is told."""
GRANTEE = 'Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser"'
GRANTS = [("Grant", [(GRANTEE, OWNER), ("Permission", "FULL_CONTROL")])]
SAME: Mapping[str, tuple[str, Tree]] = {
    "acl": ("AccessControlPolicy", [("Owner", OWNER), ("AccessControlList", GRANTS)]),
    "location": ("LocationConstraint", []),
    "accelerate": ("AccelerateConfiguration", []),
    "logging": ("BucketLoggingStatus", []),
    "requestPayment": ("RequestPaymentConfiguration", [("Payer", "BucketOwner")]),
}
"""What is the same for all."""

log = structlog.get_logger("s3")


class Refused(Exception):
    """An S3 error code, what there is to say beyond its row, and headers."""

    def __init__(self, code: str, message: str = "", **headers: str) -> None:
        super().__init__(code, message)
        self.code, self.message, self.headers = code, message, headers


def refused(wrong: Exception, request: Request) -> Refused:
    """What S3 has a name for; of others nobody knows whether it was done, unless the client has asked for what makes no sense."""
    where = {"method": request.method, "path": request.path}
    match wrong:
        case Refused():
            return wrong
        case TenfoldError() if named(wrong) in ERRORS:
            return Refused(named(wrong), wrong.message.partition(": ")[2])
        case TenfoldError():
            log.warning("not done", **where, error=str(wrong))
            bad = wrong.code in (Code.INVALID_ARGUMENT, Code.CONDITION_FAILED)
            return Refused("InvalidArgument", wrong.message) if bad else Refused("SlowDown")
        case ValueError() | KeyError():
            log.warning("not understood", **where, error=repr(wrong))
            return Refused("InvalidArgument", f"{wrong} is missing" if isinstance(wrong, KeyError) else str(wrong))
    log.error("request failed", **where, exc_info=wrong)
    return Refused("InternalError")


xml = partial(documents.xml, space=XMLNS)


def error(refused: Refused, path: str, number: str) -> Response:
    code = refused.code
    status, message = ERRORS.get(code, (404 if code in NONE.values() else 400, code))
    told = [("Code", code), ("Message", refused.message or message), ("Resource", path), ("RequestId", number)]
    return xml("Error", told, refused.headers, status=status, space="")


def sums(checksums: Mapping[str, str]) -> Tree:
    return [("Checksum" + ("Type" if name == "type" else name.upper()), value) for name, value in checksums.items()]
