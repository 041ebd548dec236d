"""The handler of objects.list."""

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable

import re2

from tenfold.extensions.gcs.protocols.gcs.access import hides_metadata
from tenfold.extensions.gcs.protocols.gcs.call import NAME_BYTES_MAX, Call, Json
from tenfold.extensions.gcs.protocols.gcs.errors import GcsError, unsupported
from tenfold.extensions.gcs.protocols.gcs.resources import object_resource
from tenfold.node.faults.effects import shortened_size
from tenfold.proto.gen.blob_pb2 import BlobQuery

GLOB_TOKEN = re.compile(r"\*\*/?|\[[^\]]+\]|\\?.", re.DOTALL)
WILDCARDS = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]", "{": "(?:", "}": ")"}


async def list_objects(call: Call) -> Json:
    """Return a page. The store's page is filtered afterwards, so it may be short or empty although more follow."""
    arguments = call.arguments
    if arguments.get("matchGlob") and arguments.get("delimiter"):
        raise unsupported("matchGlob together with delimiter")
    matches = _compile_glob(arguments.get("matchGlob") or "**")
    with_versions = arguments.get("versions") == "true"
    answer = await call.blob.run_query(
        BlobQuery.LIST,
        call.bucket,
        prefix=arguments.get("prefix"),
        delimiter=arguments.get("delimiter"),
        versions=with_versions,
        count=call.page_size,
        described=True,
        detailed=True,
        **_start_position(call),
    )
    end = arguments.get("endOffset")
    in_range = [entry for entry in answer.objects if not end or entry.key < end]
    entries = in_range[: await shortened_size(len(in_range))]
    page: Json = {"kind": "storage#objects"}
    if len(entries) < len(in_range) or (answer.more and len(in_range) == len(answer.objects)):
        age = entries[-1].age if with_versions else 0  # The age 0 is after all versions of the key.
        page["nextPageToken"] = urlsafe_b64encode(f"{age}/{entries[-1].key}".encode()).decode()
    policy = (await call.blob.cached_settings(call.bucket)).policy
    for entry in entries:
        if entry.prefix:
            page.setdefault("prefixes", []).append(entry.key)
        elif not entry.marker and matches(entry.key):
            if entry.about.meta and hides_metadata(call, policy, entry.key):
                del entry.about.meta[:]
            page.setdefault("items", []).append(object_resource(call, entry))
    return page


def _start_position(call: Call) -> Json:
    if not call.arguments.get("pageToken"):
        return {"after": call.arguments.get("startOffset"), "inclusive": True}
    try:
        age, key = urlsafe_b64decode(call.arguments["pageToken"]).decode().split("/", 1)
        return {"after": key, "after_age": int(age)}
    except ValueError:
        raise GcsError("pageToken is not the nextPageToken of a listing.") from None


def _compile_glob(glob: str) -> Callable[[str], object]:
    """Return the test for a glob. RE2 matches in linear time, whatever the pattern."""
    if len(glob.encode()) > NAME_BYTES_MAX:
        raise GcsError(f"matchGlob has over {NAME_BYTES_MAX} bytes.")
    pattern = "(?s)"
    open_braces = 0
    for token in GLOB_TOKEN.findall(glob):
        open_braces += {"{": 1, "}": -1}.get(token, 0)
        if token == "," and open_braces:
            pattern += "|"
        elif token.startswith("["):
            pattern += token.replace("[!", "[^", 1)
        else:
            pattern += WILDCARDS.get(token) or re2.escape(token[-1])
    options = re2.Options()
    options.log_errors = False
    try:
        matches: Callable[[str], object] = re2.compile(pattern, options).fullmatch
    except re2.error:
        raise GcsError("matchGlob is not a valid glob.") from None
    return matches
