"""Under moto's decorators and fixtures, the services that the cluster serves reach it, and moto answers the others.

All clients have the cluster's address, which moto ignores. It is shown a copy of each request for another service with
that service's real address. No request ever leaves with such an address, whether or not a mock is active.

moto's *stubber* is a handler that botocore calls before it sends a request. If that returns a response, nothing is
sent. For example, under `@mock_aws` a SendMessage is kept from the stubber, and so goes to the cluster. A GetParameter
is shown to it as a request for ssm.us-east-1.amazonaws.com, and moto answers it.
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
        """Follow the start or the end of a mock. The next one may use another region."""
        self.is_active = is_active
        if not is_active:
            self._region = None

    def _is_for_cluster(self, service: str, region: str) -> bool:
        """Return whether the cluster is to answer a request. The first one that has a region decides the cluster's."""
        if service not in self._context.cluster.aws_services:
            return False
        if service == "s3":  # All regions share the buckets.
            return True
        self._region = self._region or region
        return region == self._region

    def request_for_moto(self, service: str, request: Any) -> Any | None:
        """Return the request as moto is to see it, or None if the cluster answers it."""
        context, url = self._context, urlsplit(request.url)
        has_cluster_address = (url.hostname, url.port) == (HOST, context.cluster.ports.get("aws"))
        if not self.is_active or not has_cluster_address:
            return request
        context.in_use.add("moto")
        region = _region_of(request)
        if self._is_for_cluster(service, region):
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
        service = event_name.split(".")[1]  # as in `before-send.sqs.SendMessage`
        shown = mock.request_for_moto(service, request)
        return None if shown is None else answer(stubber, event_name, shown, **keywords)

    module.BotocoreStubber.__call__ = answer_other_services
    # moto sets this attribute when a mock starts and ends.
    module.BotocoreStubber.enabled = property(lambda _: mock.is_active, lambda _, value: mock.activate(value))


def _region_of(request: Any) -> str:
    """Return the region for which a request is signed. Its URL, which is the cluster's, has none."""
    header = request.headers.get("Authorization", "")
    signed = SIGNED_REGION.search(header.decode() if isinstance(header, bytes) else header)
    return signed[1] if signed else os.environ.get("AWS_DEFAULT_REGION", "us-east-1")


PATCHES: Patches = MappingProxyType(
    {"moto.core.botocore_stubber": _patch_stubber}  # from version 4 on
)
