"""The back-off of Elasticsearch's transport and of its bulk helpers."""

from .retry_loop import Functions, RetryLoop

RETRY_LOOPS = tuple(
    RetryLoop(module, [Functions(module, function)])
    for module, function in (
        ("elastic_transport._transport", "Transport.perform_request"),
        ("elastic_transport._async_transport", "AsyncTransport.perform_request"),
        ("elasticsearch.helpers.actions", "streaming_bulk"),
        ("elasticsearch._async.helpers", "async_streaming_bulk"),
    )
)
