"""Decides which AWS requests a web page of any origin may send."""

from __future__ import annotations

from tenfold.node.protocols.http.server import Request


def allows_any_origin(request: Request) -> bool:
    """Return whether this is a presigned URL or a form upload, or the CORS preflight of one.

    The signature limits what such a request can do, so a page of any origin may send it.
    """
    headers = request.headers
    is_form = headers.get("content-type", "").startswith("multipart/form-data") or (
        headers.get("access-control-request-method") == "POST"
        and "x-amz" not in headers.get("access-control-request-headers", "")
    )
    is_presigned = "Signature" in request.arguments or "X-Amz-Signature" in request.arguments
    return is_presigned or (is_form and not request.query)
