"""Shorten the pauses between the retries of client libraries. botocore would wait 25 s before it gives up on DynamoDB.

Only the sleep inside a library's retry loop changes. The program's own sleeps, timeouts and clocks do not, and neither
does the number of attempts. Each library has a module here with its `RETRY_LOOPS`.

Tenfold's own client has none. Its first pause is no longer than a shortened one, and it retries until the timeout that
the program gave it, so shorter pauses would only add attempts.
"""

from __future__ import annotations

import sys

from ..import_hook import ImportHook
from . import botocore, elasticsearch, google_storage, kazoo, neo4j, pymongo, redis, urllib3
from .retry_loop import Pauses

LIBRARIES = (botocore, elasticsearch, google_storage, kazoo, neo4j, pymongo, redis, urllib3)


def shorten_backoff(is_short: bool) -> None:
    """Switch short back-off on or off in all threads, for libraries that are imported already or later.

    Nothing is patched until it is first switched on.
    """
    # The hook is found by an attribute, because a process may have imported this package under two names.
    hooks = [finder for finder in sys.meta_path if hasattr(finder, "tenfold_pauses")]
    if is_short and not hooks:
        hook = _BackoffHook()
        hook.install()
        hooks.append(hook)
    for finder in hooks:
        vars(finder)["tenfold_pauses"].are_short = is_short


class _BackoffHook(ImportHook):
    def __init__(self) -> None:
        self.tenfold_pauses = Pauses()
        self._loops = {loop.module: loop for library in LIBRARIES for loop in library.RETRY_LOOPS}
        super().__init__(self._loops, self._patch)

    def _patch(self, module: str) -> None:
        self._loops[module].patch(self.tenfold_pauses)
