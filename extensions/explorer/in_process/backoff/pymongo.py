"""The back-off of PyMongo: after an overload error, and in `with_transaction`, which retries until a deadline."""

from .retry_loop import Functions, RetryLoop

TRANSACTIONS = (
    Functions("pymongo.synchronous.client_session", "ClientSession.with_transaction"),
    Functions("pymongo.asynchronous.client_session", "AsyncClientSession.with_transaction"),
)

RETRY_LOOPS = (
    RetryLoop(
        "pymongo",
        sleepers=TRANSACTIONS,
        clock_readers=[*TRANSACTIONS, Functions("pymongo.client_session_shared", "_within_time_limit")],
    ),
    *(
        RetryLoop(module, [Functions(module, "_ClientConnectionRetryable.run", "_ClientConnectionRetryable._run")])
        for module in ("pymongo.synchronous.mongo_client", "pymongo.asynchronous.mongo_client")
    ),
)
