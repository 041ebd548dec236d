"""The back-off of redis-py and of its fork valkey-py. A lock that polls keeps its pauses."""

from .retry_loop import Functions, RetryLoop

RETRY_LOOPS = tuple(
    RetryLoop(module, [Functions(module, "Retry.call_with_retry")])
    for module in ("redis.retry", "redis.asyncio.retry", "valkey.retry", "valkey.asyncio.retry")
)
