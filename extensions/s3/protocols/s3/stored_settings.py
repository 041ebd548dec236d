"""The S3 bucket settings that are stored as XML or refused, such as `?website` and `?replication`.

Tools such as Terraform read them all. The XML of a harmless one is validated, stored and returned. One that promises a
protection is refused, and always reads as off. In the paths of a schema, `*` marks an element that may repeat.
"""

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from xml.etree.ElementTree import Element

from tenfold.extensions.aws.protocols.aws.documents import XmlElements
from tenfold.extensions.s3.protocols.s3.call import Call
from tenfold.extensions.s3.protocols.s3.errors import S3Error
from tenfold.extensions.s3.protocols.s3.parameters import Schema
from tenfold.extensions.s3.protocols.s3.responses import stored_elements, to_stored_document
from tenfold.extensions.s3.protocols.s3.subresource import Setting
from tenfold.node.protocols.http.server import Response
from tenfold.proto.gen.blob_pb2 import BlobSettings

DOCUMENT_CHARACTERS_MAX = 64 * 1024
"""The limit is low because every write to a bucket reads all its settings."""


def _below(parent: str, paths: str) -> list[str]:
    """Return the space-separated paths with their parent in front."""
    return [f"{parent}/{path}" for path in paths.split()]


def _stored_setting(
    field: str,
    schema: Schema,
    *,
    choices: Mapping[str, Sequence[str]] = MappingProxyType({}),
    default: Iterable[tuple[str, str]] = (),
    missing: str = "",
) -> Setting:
    """Return a setting whose XML document, valid for `schema`, is stored in the field `field` of BlobSettings.

    `choices` has the valid texts of some elements, by their paths. Reading the setting from a bucket that does not have
    it fails with the error code `missing` or, if that is "", returns the elements in `default`. Writing an empty
    document is refused if there is a `missing` code, and otherwise clears the setting.
    """

    async def parse(call: Call, root: Element) -> BlobSettings:
        """Validate the XML document, and return settings that contain it in `field`. Raises S3Error."""
        for path, valid in choices.items():
            if any(element.text not in valid for element in root.findall(path)):
                raise S3Error("MalformedXML", f"{path} must be {' or '.join(valid)}.")
        if missing and not len(root):
            raise S3Error("MalformedXML", f"{schema.root} must not be empty.")
        document = to_stored_document(root) if len(root) else ""
        if len(document) > DOCUMENT_CHARACTERS_MAX:
            raise S3Error("InvalidRequest", f"{schema.root} may have at most {DOCUMENT_CHARACTERS_MAX} characters.")
        settings = BlobSettings()
        setattr(settings, field, document)
        return settings

    def render(settings: BlobSettings) -> XmlElements:
        document = getattr(settings, field)
        return stored_elements(document) if document else list(default)

    return Setting(schema, (field,), parse, render, missing=missing)


def is_requester_pays(settings: BlobSettings) -> bool:
    """Return whether a bucket has Requester Pays. Nobody is charged, but as on AWS it refuses anonymous requests."""
    return bool(settings.request_payment) and ("Payer", "Requester") in stored_elements(settings.request_payment)


async def _parse_logging(call: Call, root: Element) -> BlobSettings:
    """Turn logging off. The schema has no elements, so it has refused LoggingEnabled by name."""
    return BlobSettings()


async def get_replication(call: Call) -> Response:
    """Handle GetBucketReplication. No bucket is replicated, whatever an earlier release has stored."""
    await call.read_settings()
    raise S3Error("ReplicationConfigurationNotFoundError", "The bucket has no ReplicationConfiguration.")


async def delete_replication(call: Call) -> Response:
    """Handle DeleteBucketReplication."""
    await call.replace_settings(BlobSettings(), ["replication"])
    return Response(204)


WEBSITE = [
    "ErrorDocument/Key",
    "IndexDocument/Suffix",
    *_below("RedirectAllRequestsTo", "HostName Protocol"),
    *_below("RoutingRules/RoutingRule*/Condition", "HttpErrorCodeReturnedEquals KeyPrefixEquals"),
    *_below("RoutingRules/RoutingRule*/Redirect", "HostName HttpRedirectCode Protocol"),
    *_below("RoutingRules/RoutingRule*/Redirect", "ReplaceKeyPrefixWith ReplaceKeyWith"),
]
SETTINGS: Mapping[str, Setting] = {
    "accelerate": _stored_setting(
        "accelerate", Schema("AccelerateConfiguration", ["Status"]), choices={"Status": ("Enabled", "Suspended")}
    ),
    "logging": Setting(Schema("BucketLoggingStatus", []), ("logging",), _parse_logging, lambda settings: []),
    "requestPayment": _stored_setting(
        "request_payment",
        Schema("RequestPaymentConfiguration", ["Payer"], required="Payer"),
        choices={"Payer": ("BucketOwner", "Requester")},
        default=[("Payer", "BucketOwner")],
    ),
    "website": _stored_setting(
        "website", Schema("WebsiteConfiguration", WEBSITE), missing="NoSuchWebsiteConfiguration"
    ),
}
