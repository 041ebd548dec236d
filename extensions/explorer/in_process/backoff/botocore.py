"""The back-off of botocore and aiobotocore. Waiters and the rate limit of the adaptive mode keep their pauses."""

from .retry_loop import Functions, RetryLoop

RETRY_LOOPS = (
    RetryLoop("botocore.endpoint", [Functions("botocore.endpoint", "Endpoint._needs_retry")]),
    RetryLoop(
        "aiobotocore.endpoint", [Functions("aiobotocore.endpoint", "AioEndpoint._needs_retry", "AioEndpoint._sleep")]
    ),
)
