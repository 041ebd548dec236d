"""Give the cluster's address to clients that would call AWS: old ones, and those of a test that clears the variables.

botocore reads AWS_ENDPOINT_URL from version 1.31 on. The adapter also saves each new session from parsing its models.
"""

from __future__ import annotations

import os
from functools import wraps
from types import MappingProxyType
from typing import Any

from .context import Context, Patches

ENDPOINT_VARIABLE = "AWS_ENDPOINT_URL"


def _configured_endpoint(service_id: str) -> str | None:
    """Return the endpoint in the environment. As in botocore, a service's own variable wins over the general one.

    Tenfold hides the values that it has inherited, so such a variable comes from the suite itself.
    """
    suffix = service_id.upper().replace(" ", "_").replace("-", "_")
    return os.environ.get(f"{ENDPOINT_VARIABLE}_{suffix}") or os.environ.get(ENDPOINT_VARIABLE)


def _patch_endpoints(module: Any, context: Context) -> None:
    """Supply an endpoint to each new client that has none. A test's own `endpoint_url` stays."""
    creator = module.ClientCreator
    get_client_args = creator._get_client_args

    @wraps(get_client_args)
    def with_endpoint(self: Any, model: Any, region: Any, is_secure: Any, url: Any, *rest: Any, **named: Any) -> Any:
        service_id = str(model.metadata.get("serviceId", ""))
        # The adapter for moto needs the service's real host name, which only its model has.
        context.aws_hosts[service_id.lower().replace(" ", "-")] = model.endpoint_prefix
        if url is None:
            url = _configured_endpoint(service_id) or context.cluster.variables[ENDPOINT_VARIABLE]
        return get_client_args(self, model, region, is_secure, url, *rest, **named)

    creator._get_client_args = with_endpoint


def _share_models(module: Any, _: Context) -> None:
    """Let sessions share their service models, as the clients of one session do.

    moto starts a new session for each test, and parsing the models again can be half of a test's time.
    """
    caches: dict[tuple[object, ...], dict[object, object]] = {}

    def cache_of(loader: Any) -> dict[object, object]:
        sources = (type(loader), type(loader.file_loader), *loader.search_paths, *loader.extras_types)
        return caches.setdefault(sources, {})

    # Each loader assigns an empty cache to itself, which the setter ignores.
    module.Loader._cache = property(cache_of, lambda _loader, _empty: None)


PATCHES: Patches = MappingProxyType({"botocore.client": _patch_endpoints, "botocore.loaders": _share_models})
