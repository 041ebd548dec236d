"""Keep grpc.aio's completion thread alive for the life of the process.

grpc.aio has one thread per process that delivers completed operations to event loops. It stops that thread in the
destructor of the last channel or server, possibly during garbage collection. There it can wait for the thread while the
thread waits for a loop that no longer exists, and the process hangs (gRPC issue 22365).

A fork does not copy the thread and gRPC does not start another, so calls in a forked child would never complete.
"""

from __future__ import annotations

import os
from functools import cache

from tenfold.cluster.errors import invalid

FORK_EARLIER = 'fork before the first client starts, or use multiprocessing.get_context("spawn")'
"""The advice that ends every error about using a client after a fork."""


def ensure_started() -> None:
    """Take a reference to the thread that is never released.

    Call this inside the event loop before creating a channel or a server. Raises InvalidArgument in a process that was
    forked after the thread started.
    """
    import grpc.aio

    require_same_process()
    grpc.aio.init_grpc_aio()


def require_same_process() -> None:
    """Raise InvalidArgument in a process that was forked after its parent had created a channel or a server."""
    if _starting_pid() != os.getpid():
        raise invalid("client", f"cannot be used in a process forked after another client started; {FORK_EARLIER}")


@cache
def _starting_pid() -> int:
    """Return the id of the process that first called this function."""
    return os.getpid()
