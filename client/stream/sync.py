"""The blocking versions of the consumers that `SyncClient.stream` returns."""

from collections.abc import Sequence

from tenfold.client.core.deliveries import Delivery
from tenfold.client.core.sync_consumer import BlockingConsumer
from tenfold.client.core.sync_wrapper import BlockingIterator, SyncWrapper, blocking, blocking_iterator
from tenfold.client.stream.consumer import Consumer
from tenfold.client.stream.count_windowed import CountWindow, CountWindowed
from tenfold.client.stream.windowed import Window, Windowed
from tenfold.cluster.formats.record_batches import Record


class SyncConsumer(BlockingConsumer[Record]):
    """The blocking version of a stream's `Consumer`. Loop over its deliveries with `for`."""

    _consumer: Consumer

    def stop(self) -> None:
        """End the loop at its next request. Safe in threads and signal handlers. See `Consumer.stop`."""
        self._loop.call_soon(self._consumer.stop)
        self._consumer._deliveries.interrupt_read_ahead()

    def batches(self, most: int = 1000) -> BlockingIterator[Delivery[Sequence[Record]]]:
        """Yield deliveries of up to `most` records each. The records of a batch come from a single partition."""
        return BlockingIterator(self._consumer.batches(most), self._loop)


class SyncWindowed(SyncWrapper[Windowed]):
    """The blocking version of `Windowed`. Iterate over it with `for`, or call `run` instead of awaiting it."""

    run = blocking(Windowed.run)
    close = blocking(Windowed.close)
    forget = blocking(Windowed.forget)
    results = blocking(Windowed.results, blocking_iterator)
    late = blocking(Windowed.late, blocking_iterator)

    def __iter__(self) -> BlockingIterator[Delivery[Window]]:
        return BlockingIterator(self._facade, self._loop)


class SyncCountWindowed(SyncWrapper[CountWindowed]):
    """The blocking version of `CountWindowed`. Iterate over it with `for`, or call `run` instead of awaiting it."""

    run = blocking(CountWindowed.run)
    close = blocking(CountWindowed.close)
    forget = blocking(CountWindowed.forget)
    results = blocking(CountWindowed.results, blocking_iterator)

    def __iter__(self) -> BlockingIterator[Delivery[CountWindow]]:
        return BlockingIterator(self._facade, self._loop)
