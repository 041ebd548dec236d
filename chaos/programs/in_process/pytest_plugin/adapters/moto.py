"""Under moto's decorators and fixtures, the services that the cluster serves reach it, and moto answers the others.

All clients have the cluster's address, which moto ignores. It is shown a copy of each request for another service with
that service's real address. No request ever leaves with such an address, whether or not a mock is active.
"""

from __future__ import annotations

import copy
import os
import re
from functools import wraps
from types import MappingProxyType
from typing import Any
from urllib.parse import urlsplit

from .context import HOST, Context, Patches

SIGNED_REGION = re.compile(r"Credential=[^/]*/\d+/([\w-]+)/")
GLOBAL_SERVICES = ("cloudfront", "iam", "route53")
"""Their host names have no region."""


class _Mock:
    """The state of moto's stubber. The cluster has no regions, so it gets only the first one that a mock uses."""

    def __init__(self, context: Context) -> None:
        self.is_active = False
        self._context = context
        self._region: str | None = None

    def activate(self, is_active: bool) -> None:
        self.is_active = is_active
        self._region = self._region if is_active else None

    def request_for_moto(self, service: str, request: Any) -> Any | None:
        """Return the request as moto is to see it, or None if the cluster answers it."""
        context, url = self._context, urlsplit(request.url)
        if not self.is_active or (url.hostname, url.port) != (HOST, context.cluster.ports.get("aws")):
            return request
        context.in_use.add("moto")
        region = _region_of(request)
        if service in context.cluster.aws_services:
            self._region = self._region or (None if service == "s3" else region)  # All regions share the buckets.
            if service == "s3" or region == self._region:
                return None
        label = context.aws_hosts.get(service, service)
        host = f"{label}.amazonaws.com" if label in GLOBAL_SERVICES else f"{label}.{region}.amazonaws.com"
        shown = copy.copy(request)
        shown.url = url._replace(scheme="https", netloc=host, path=url.path or "/").geturl()
        return shown


def _patch_stubber(module: Any, context: Context) -> None:
    mock = _Mock(context)
    answer = module.BotocoreStubber.__call__

    @wraps(answer)
    def answer_other_services(stubber: Any, event_name: str, request: Any, **keywords: Any) -> Any:
        shown = mock.request_for_moto(event_name.split(".")[1], request)
        return None if shown is None else answer(stubber, event_name, shown, **keywords)

    module.BotocoreStubber.__call__ = answer_other_services
    module.BotocoreStubber.enabled = property(lambda _: mock.is_active, lambda _, value: mock.activate(value))


def _region_of(request: Any) -> str:
    header = request.headers.get("Authorization", "")
    signed = SIGNED_REGION.search(header.decode() if isinstance(header, bytes) else header)
    return signed[1] if signed else os.environ.get("AWS_DEFAULT_REGION", "us-east-1")


PATCHES: Patches = MappingProxyType(
    {"moto.core.botocore_stubber": _patch_stubber}  # from version 4 on
)
