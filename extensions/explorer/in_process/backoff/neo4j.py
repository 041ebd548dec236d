"""The back-off of the Neo4j driver's managed transactions, which retry until a deadline."""

from .retry_loop import Functions, RetryLoop


def _session_loop(module: str, session_class: str) -> RetryLoop:
    loop = [Functions(module, f"{session_class}._run_transaction")]
    return RetryLoop(module, sleepers=loop, clock_readers=loop)


RETRY_LOOPS = (
    _session_loop("neo4j._sync.work.session", "Session"),
    _session_loop("neo4j._async.work.session", "AsyncSession"),
    _session_loop("neo4j.work.simple", "Session"),  # version 4
)
