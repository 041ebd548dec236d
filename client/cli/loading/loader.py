"""Sends the records of a file to the cluster in pipelined batches, for `kv load`, `items load` and `search load`.

A load is not atomic: acknowledged records stay, however it ends. It always reports how many records were acknowledged,
failed, have an unknown outcome or were malformed. A failed record was definitely not written. A record with an unknown
outcome, as after a timeout, may have been written. A load ends early in three cases:

- At a malformed line. Nothing after it is sent, and the batches in flight are awaited.
- After several failed batches in a row. The client retried each until its deadline, so the cluster is probably down.
- On an interrupt. The batches in flight get a second to finish, and the rest of them count as unknown.

If two records have the same key, the later one is sent only after the earlier one was answered, so the last one wins.
Such duplicates are counted and reported.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypedDict

from tenfold.client.cli.command import connect
from tenfold.client.cli.interrupts import clear_cancellation
from tenfold.client.cli.loading.duplicates import SeenKeys
from tenfold.client.cli.loading.errors import BadLine
from tenfold.client.cli.output import Exit, Failure, Output, error_name, fail, note
from tenfold.client.cli.progress import Progress
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.limits import KIB

if TYPE_CHECKING:
    from tenfold.client.client import Client

BATCH_RECORDS = 256
BATCH_BYTES = 256 * KIB
BATCHES_IN_FLIGHT = 12
BATCHES_FAILED_MAX = 4  # Give up after this many consecutive batches with a failure.
INTERRUPT_GRACE_S = 1.0  # How long an interrupted load waits for the batches in flight.
ELAPSED_MIN_S = 1e-9  # Keeps the calculation of a rate from dividing by zero.


class Record(NamedTuple):
    """A key and a value from a file, with the line that they came from."""

    line: int
    key: bytes
    value: bytes
    end: int  # How many bytes of the file had been read by then, for progress reports.
    ttl_ms: int | None = None


class Source(Protocol):
    """A file of records in some format."""

    @property
    def path(self) -> Path: ...

    @property
    def has_unique_keys(self) -> bool:
        """Whether the keys are known to be distinct, so that the loader need not look for duplicates."""

    def records(self) -> Iterator[Record]:
        """Yield the records in file order. Raises BadLine at the first invalid one."""


PutRecords = Callable[[Sequence[Record]], Awaitable[Sequence[TenfoldError | None]]]
"""Writes a batch and returns each record's error, or None for success. Raises TenfoldError if the whole batch fails."""


class LineError(TypedDict):
    """A line that could not be loaded, as shown by `--json`."""

    line: int
    error: str


class Duplicate(TypedDict):
    """Two lines that have the same key, as shown by `--json`."""

    line: int
    earlier_line: int


@dataclass(slots=True)
class LoadResult:
    """The counters of a load. The field names are those of the `--json` output."""

    acknowledged: int = 0
    failed: int = 0
    unknown: int = 0
    malformed: int = 0
    interrupted: bool = False
    stopped_after_line: int | None = None  # The last line sent, if the load gave up after repeated failures.
    first_bad_line: LineError | None = None  # The lowest line that is malformed, failed or has an unknown outcome.
    bytes: int = 0  # The part of the file that is covered by fully acknowledged batches.
    seconds: float = 0.0
    duplicates: int = 0  # Records that were sent and have the same key as an earlier record of the file.
    first_duplicate: Duplicate | None = None

    def add_duplicates(self, duplicates: Sequence[Duplicate]) -> None:
        """Count records whose keys occurred on earlier lines, and remember the first such pair."""
        self.duplicates += len(duplicates)
        if duplicates and self.first_duplicate is None:
            self.first_duplicate = duplicates[0]

    def add_bad_line(self, line: int, error: str) -> None:
        """Remember the error if its line is the lowest so far. Batches can finish out of order."""
        if self.first_bad_line is None or line < self.first_bad_line["line"]:
            self.first_bad_line = LineError(line=line, error=error)

    @property
    def stop_message(self) -> str:
        """Where the load gave up, or an empty string if it did not."""
        return "" if self.stopped_after_line is None else f"stopped after line {self.stopped_after_line}"

    def summary(self) -> str:
        """Return the one-line result that is printed without `--json`."""
        text = f"{self.acknowledged} acknowledged, {self.failed} failed, {self.unknown} unknown"
        text += f", {self.malformed} malformed"
        if self.stop_message:
            text += f", {self.stop_message}"
        rate = self.acknowledged / max(self.seconds, ELAPSED_MIN_S)
        return f"{text} ({self.seconds:.1f} s, {rate:.0f}/s)"


@dataclass(slots=True)
class _Batch:
    """Consecutive records with distinct keys, which are written together."""

    start: int  # How many bytes of the file had been read before the first record.
    records: dict[bytes, Record] = field(default_factory=dict)  # By key, in file order.
    size_bytes: int = 0  # The total size of the keys and values.
    duplicates: list[Duplicate] = field(default_factory=list)  # The records whose keys are in earlier batches.

    @property
    def is_full(self) -> bool:
        return len(self.records) >= BATCH_RECORDS or self.size_bytes >= BATCH_BYTES


class _InFlight(NamedTuple):
    """A batch that has been sent, and the task that waits for its outcome."""

    task: asyncio.Task[None]
    batch: _Batch


class Loader:
    """Loads one file. It updates `result` as it goes, so the counts are right even if `run` raises."""

    def __init__(self, put: PutRecords, source: Source, result: LoadResult) -> None:
        self._put = put
        self._source = source
        self._result = result
        self._consecutive_failures = 0
        self._in_flight: deque[_InFlight] = deque()
        self._progress = Progress(f"load {source.path.name}", quiet_if_fast=True)
        self._file_bytes = 0  # For progress reports. It is read once, because the file may be renamed during the load.
        with suppress(OSError):  # The source reports a file that cannot be read.
            self._file_bytes = source.path.stat().st_size

    async def run(self) -> None:
        """Send the records and wait for their outcomes. Malformed and failed records are counted, not raised.

        If this is cancelled, records that are not answered within INTERRUPT_GRACE_S count as unknown.
        """
        with self._progress:
            try:
                await self._send_batches()
                await self._wait_until_in_flight(0)
            except asyncio.CancelledError:
                with suppress(TimeoutError):
                    async with asyncio.timeout(INTERRUPT_GRACE_S):
                        await self._wait_until_in_flight(0)
                raise
            finally:
                self._abandon_unanswered_batches()
                self._result.seconds = round(self._progress.elapsed_s, 3)

    async def _send_batches(self) -> None:
        """Start a task for each batch, until the file ends or too many batches have failed."""
        for batch in self._read_batches():
            await self._wait_until_in_flight(BATCHES_IN_FLIGHT - 1)
            await self._wait_for_same_keys(batch)
            if self._consecutive_failures >= BATCHES_FAILED_MAX:
                first_record = next(iter(batch.records.values()))
                self._result.stopped_after_line = first_record.line - 1
                return
            self._result.add_duplicates(batch.duplicates)
            self._in_flight.append(_InFlight(asyncio.create_task(self._write_batch(batch)), batch))
            await asyncio.sleep(0)  # Let the task send its batch before the next one is read.

    async def _wait_until_in_flight(self, limit: int) -> None:
        """Wait for the oldest batches until at most `limit` are in flight, and report progress after each."""
        result = self._result
        while len(self._in_flight) > limit:
            # The batch stays in the queue until it is answered. Otherwise an interrupt would not count it.
            await asyncio.shield(self._in_flight[0].task)
            self._in_flight.popleft()
            file_bytes = max(1, self._file_bytes, result.bytes)  # The file may have grown.
            rate = result.acknowledged / max(self._progress.elapsed_s, ELAPSED_MIN_S)
            summary = f"{100 * result.bytes // file_bytes}%, {result.acknowledged} records, {rate:.0f}/s"
            self._progress.update(result.bytes, file_bytes, summary)

    async def _wait_for_same_keys(self, batch: _Batch) -> None:
        """Wait for the batches in flight that share a key with `batch`, so that the later record wins."""
        if self._source.has_unique_keys:
            return
        for task, earlier in list(self._in_flight):
            if not earlier.records.keys().isdisjoint(batch.records):
                await asyncio.shield(task)

    def _abandon_unanswered_batches(self) -> None:
        """Cancel the batches that are still in flight, and count their records as having an unknown outcome."""
        for task, batch in self._in_flight:
            if not task.done():
                task.cancel()
                self._result.unknown += len(batch.records)

    def _read_batches(self) -> Iterator[_Batch]:
        """Group the records into batches. A key that the current batch already has starts a new one.

        Reading stops at the first malformed line, which is counted in the result.
        """
        batch = _Batch(start=0)
        offset = 0
        try:
            for record, earlier_line in self._read_records():
                if batch.is_full or record.key in batch.records:
                    yield batch
                    batch = _Batch(start=offset)
                batch.records[record.key] = record
                batch.size_bytes += len(record.key) + len(record.value)
                if earlier_line is not None:
                    batch.duplicates.append(Duplicate(line=record.line, earlier_line=earlier_line))
                offset = record.end
        except BadLine as error:
            self._result.malformed = 1
            self._result.add_bad_line(error.line, error.problem)
        if batch.records:
            yield batch

    def _read_records(self) -> Iterator[tuple[Record, int | None]]:
        """Yield each of the source's records with the earlier line that has the same key, or None if there is none."""
        if self._source.has_unique_keys:
            for record in self._source.records():
                yield record, None
            return
        with closing(SeenKeys()) as seen:
            for record in self._source.records():
                yield record, seen.add(record.key, record.line)

    async def _write_batch(self, batch: _Batch) -> None:
        """Write a batch, count the outcome of each record, and update the count of consecutive failed batches."""
        result = self._result
        records = list(batch.records.values())
        try:
            errors = list(await self._put(records))
        except TenfoldError as batch_error:
            errors = [batch_error] * len(records)
        if any(errors):
            self._consecutive_failures += 1
        else:
            self._consecutive_failures = 0
            result.bytes += records[-1].end - batch.start
        for record, error in zip(records, errors, strict=True):
            if error is None:
                result.acknowledged += 1
                continue
            result.add_bad_line(record.line, f"{error_name(error.code)}: {error.message}")
            if error.definite:
                result.failed += 1
            else:
                result.unknown += 1


async def load(
    output: Output,
    work: Callable[[Client, LoadResult], Awaitable[None]],
    directory: Path,
    deadline_s: float,
    file: Path,
    **json_fields: str,
) -> None:
    """Connect, call `work` to run a Loader, and print the counts, even if the load fails or is interrupted.

    `work` receives the client and the counters to update. `directory` and `deadline_s` are the command's --dir and
    --deadline, and `file` is the file that is loaded. `json_fields` are added to the `--json` output to name the
    destination, as in `table="orders"`. The command fails unless every record was acknowledged.
    """
    result = LoadResult()
    failure: Exception | None = None
    try:
        async with connect(directory, deadline_s) as client:
            await work(client, result)
    except asyncio.CancelledError:
        clear_cancellation()
        result.interrupted = True
        failure = Failure(Exit.FAILED, "interrupted")
    except (TenfoldError, Failure, OSError) as error:
        failure = error
    output.report({"file": str(file), **json_fields, **asdict(result)}, result.summary())
    _warn_about_duplicates(result)
    if failure is not None:
        raise failure
    if (bad_line := result.first_bad_line) is not None:
        message = f"{file}: line {bad_line['line']}: {bad_line['error']}"
        if result.stop_message:
            message += f"; {result.stop_message}"
        fail(Exit.UNKNOWN if result.unknown else Exit.FAILED, message)


def _warn_about_duplicates(result: LoadResult) -> None:
    """Print a warning with the number of duplicate keys and the first example, if there were any."""
    if (duplicate := result.first_duplicate) is not None:
        example = f"line {duplicate['line']} has the same key as line {duplicate['earlier_line']}"
        count = format_count(result.duplicates, "duplicate key")
        note(f"warning: {count}; the last record wins ({example})")
