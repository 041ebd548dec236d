"""How an engine or a protocol takes part in a reset, if it has state outside the shards' replicated data."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, nullcontext

from tenfold.node.replication.replica import Replica


class NotWipedHere(Exception):
    """This node cannot delete the data now. The message says what the reset is waiting for."""


class ResetHook:
    """The base class of the values in `EngineHost.reset_hooks`. By default, each step does nothing.

    Any step may be repeated, because a new metadata leader resumes an unfinished reset from its beginning.
    """

    def wiping_shard(self, replica: Replica) -> AbstractAsyncContextManager[None]:
        """Return the context in which this node, as the leader, empties a shard. Drop the leader's memory here."""
        return nullcontext()

    async def drop_caches(self) -> None:
        """Forget what this node has derived from the shards, which are empty now.

        A node that missed the reset calls this when it learns of it. It must therefore not delete any new data.
        """

    async def wipe_own_data(self, reset: int) -> None:
        """Delete the data that the service replicates by itself, for the reset with this number.

        It is called on every node, until it returns on one of them. The others raise NotWipedHere.
        """
