"""The notes about `--redelivered`. They are in this package because pytest's process writes the summary of a suite."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping


def redelivery_notes(unmatched: Iterable[str], signed_routes: Mapping[str, str], option: str) -> Iterator[str]:
    """Yield a note for each pattern that has matched nothing, and one for the routes that look like webhooks.

    `signed_routes` has the name of each route's signature header. `option` is as the user would write it.
    """
    for pattern in unmatched:
        yield f"{option} {shlex.quote(pattern)} matches no route that writes, so it had no effect"
    if signed_routes:
        headers = " or ".join(sorted(set(signed_routes.values())))
        options = " ".join(f"{option} {shlex.quote(route)}" for route in sorted(signed_routes))
        yield f"a request with {headers} looks like a webhook, which may be delivered twice; to try that, add {options}"
