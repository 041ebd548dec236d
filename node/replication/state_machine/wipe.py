"""Helpers with which state machines delete their data when the cluster is reset (see docs/internals/backup.md).

A *wipe* empties one shard. It takes as many log entries as it needs. Each deletes a limited batch, so that no entry
stalls the node. Resets are numbered, and each wipes every shard twice, in two *passes*. A *mark* identifies one pass of
one reset, and a shard stores the mark of the last pass that it has completed.

A *view* is one service's part of a shard's stored keys, and a *row* is one key in it with its value.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from tenfold.cluster.ports import ReadView, View
from tenfold.proto.gen.reset_pb2 import BarrierMark, WipeMark

RESET_SERVICE = "reset"
"""The service name in a wipe's log entries. It also names the view that stores the mark."""
ROW_COST_BYTES = 1024
"""The bytes that each deleted row is charged to a batch besides its size, which limits the number of small rows."""
RESTORE_BATCH_BYTES = 1 << 20
"""How much of a snapshot one log entry restores."""
_MARK_KEY = b"mark"
_BARRIER_KEY = b"barrier"


class WipeBatch:
    """Deletes rows from a view until it has used up `batch_bytes`."""

    def __init__(self, view: View, batch_bytes: int) -> None:
        self._view = view
        self._bytes_left = batch_bytes

    @property
    def is_full(self) -> bool:
        """Whether the batch has reached its limit, so that rows may remain."""
        return self._bytes_left <= 0

    def delete_range(self, start: bytes, end: bytes, *, keep: Callable[[bytes], bool] | None = None) -> list[bytes]:
        """Delete rows with start <= key < end, until the batch is full, and return their keys.

        An empty `end` means no upper bound. A row stays if `keep` returns True for its key.
        """
        keys = list(self._select(start, end, keep))
        for key in keys:
            self._view.delete(key)
        return keys

    def _select(self, start: bytes, end: bytes, keep: Callable[[bytes], bool] | None) -> Iterator[bytes]:
        """Yield the keys to delete, and charge each to the batch, until the batch is full."""
        for key, value in self._view.scan(start, end):
            if self.is_full:
                return
            if keep is None or not keep(key):
                self._bytes_left -= ROW_COST_BYTES + len(key) + len(value)
                yield key


def in_batches[Row: Sequence[object]](rows: Iterable[Row]) -> Iterator[list[Row]]:
    """Split a snapshot's rows into batches of at most `RESTORE_BATCH_BYTES`. A larger row is a batch by itself."""
    batch: list[Row] = []
    batch_bytes = 0
    for row in rows:
        row_bytes = ROW_COST_BYTES + sum(len(column) for column in row if isinstance(column, bytes | str))
        if batch and batch_bytes + row_bytes > RESTORE_BATCH_BYTES:
            yield batch
            batch, batch_bytes = [], 0
        batch.append(row)
        batch_bytes += row_bytes
    if batch:
        yield batch


def store_mark(mark: WipeMark, view: View) -> None:
    """Record that the shard has completed the pass of a reset that `mark` identifies."""
    view.put(_MARK_KEY, mark.SerializeToString())


def stored_barrier(view: ReadView) -> BarrierMark:
    """Return the newest barrier that was raised in the shard. Its number is 0 if there was none."""
    return BarrierMark.FromString(view.get(_BARRIER_KEY) or b"")


def store_barrier(barrier: BarrierMark, view: View) -> None:
    """Record a barrier, unless the shard has a newer one of the same cluster."""
    stored = stored_barrier(view)
    if stored.cluster_id != barrier.cluster_id or stored.number < barrier.number:
        view.put(_BARRIER_KEY, barrier.SerializeToString())


def has_completed(mark: WipeMark, view: ReadView) -> bool:
    """Return whether the shard has completed the pass that `mark` identifies, or a later one.

    A mark from before the restore of a backup has another cluster ID, and does not count.
    """
    stored = WipeMark.FromString(view.get(_MARK_KEY) or b"")
    # Marks are ordered by the reset's number, and within one reset the final pass comes last.
    return stored.cluster_id == mark.cluster_id and (stored.reset, stored.final) >= (mark.reset, mark.final)
