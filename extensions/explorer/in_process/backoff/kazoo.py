"""The back-off of kazoo, for commands and for reconnecting."""

from __future__ import annotations

import sys
import time
from functools import partial, wraps
from typing import Any

from .retry_loop import Functions, Pauses, RetryLoop


class _KazooLoop(RetryLoop):
    """Each `KazooRetry` holds its own sleep function. A client checks which one it is, so it is replaced per call."""

    def _patch_sleeps(self, pauses: Pauses) -> None:
        retry_class = sys.modules[self.module].KazooRetry
        call_with_retries = retry_class.__call__

        @wraps(call_with_retries)
        def call(retry: Any, /, *arguments: Any, **keywords: Any) -> Any:
            real_sleep = getattr(retry, "sleep_func", None)
            if real_sleep is not time.sleep:  # It is the program's own.
                return call_with_retries(retry, *arguments, **keywords)
            retry.sleep_func = partial(pauses.sleep, time.sleep)
            try:
                return call_with_retries(retry, *arguments, **keywords)
            finally:
                retry.sleep_func = real_sleep

        retry_class.__call__ = call


RETRY_LOOPS = (_KazooLoop("kazoo.retry", [], clock_readers=[Functions("kazoo.retry", "KazooRetry.__call__")]),)
