"""The back-off of urllib3, and so of requests, including the pause that a Retry-After header asks for."""

from .retry_loop import Functions, RetryLoop

RETRY_LOOPS = (
    RetryLoop("urllib3.util.retry", [Functions("urllib3.util.retry", "Retry._sleep_backoff", "Retry.sleep_for_retry")]),
)
