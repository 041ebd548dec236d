"""The back-off of Google's storage client, which retries until a deadline through google-api-core."""

from .retry_loop import Functions, RetryLoop

UNARY = (
    Functions("google.api_core.retry.retry_unary", "retry_target"),
    Functions("google.api_core.retry.retry_unary_async", "retry_target"),
)
OTHER_CLOCK_READERS = (
    # This checks the deadlines of streams too, so those must come from the same clock.
    Functions("google.api_core.retry.retry_base", "_retry_error_helper"),
    Functions("google.api_core.retry.retry_streaming", "retry_target_stream"),
    Functions("google.api_core.retry.retry_streaming_async", "retry_target_stream"),
)
MEDIA = "google.resumable_media.requests._request_helpers"
"""Retries the uploads and downloads before version 3. It adds up its pauses instead of reading a clock."""

RETRY_LOOPS = (
    RetryLoop("google.api_core.retry", sleepers=UNARY, clock_readers=[*UNARY, *OTHER_CLOCK_READERS]),
    RetryLoop(MEDIA, [Functions(MEDIA, "wait_and_retry")]),
)
