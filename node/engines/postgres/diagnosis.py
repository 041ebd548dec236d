"""Collects the evidence that this node's Postgres data is damaged. damage.py decides what follows from it.

The evidence is an entry in the server's log (server_log.py), a WAL that ends too early (sync_marks.py), a forgotten
commit (commit_marks.py), a server that does not start, or a query of the node's own that keeps failing. It is kept in
memory until the data is replaced.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator

import structlog

from tenfold.node.engines.postgres import commit_marks, sync_marks, timing
from tenfold.node.engines.postgres.errors import CANNOT_CONNECT_NOW, DATA_CORRUPTED, ServerError
from tenfold.node.engines.postgres.server_log import LogReader, confirm_damage

TRANSIENT_CLASSES = ("01", "08", "25", "40", "53", "55P03", "57")
"""The SQLSTATEs that load, locks, a shutdown or a change of role can cause in the node's own queries."""

log = structlog.get_logger("postgres")


class Diagnosis:
    """What is known to be wrong with one data directory, whose server listens on `socket_path`."""

    def __init__(self, socket_path: str) -> None:
        self.finding = ""
        """The first damage that was found, or ""."""
        self.start_failure = ""
        """Why the last start failed, or "" if it succeeded. The cause may lie outside the data."""
        self.commit_marks = commit_marks.CommitMarks()
        self._socket_path = socket_path
        self._log = LogReader()
        self._failing_since: dict[str, float] = {}  # by the purpose of a query

    async def read_log(self) -> None:
        """Look for damage in the entries that the server has logged since the last call."""
        if self.finding or not self._log.has_news:
            return
        entries = await asyncio.to_thread(self._log.read)
        for entry in dict.fromkeys(entry for entry in entries if entry.suggests_damage):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timing.UNRESPONSIVE_AFTER_S):
                    if await confirm_damage(entry, self._socket_path):
                        self._find(f"its data is damaged ({entry.message})")
                        return

    async def check_replayed(self, replayed_lsn: int) -> None:
        """Raise ServerError with DATA_CORRUPTED if the server, whose replay has ended, lacks what it once had."""
        if lost_bytes := await asyncio.to_thread(sync_marks.count_lost_bytes, replayed_lsn):
            self._refuse_to_vote(f"its WAL is damaged and has lost {lost_bytes} acknowledged bytes")
        if missing := await asyncio.to_thread(commit_marks.list_missing_commits):
            with self.expecting_success("read pg_xact"):
                lost_commits = await commit_marks.count_uncommitted(self._socket_path, missing)
            if lost_commits:
                self._refuse_to_vote(f"pg_xact is damaged and has lost {lost_commits} of its commits")
            commit_marks.delete_marks_without_files()

    def _refuse_to_vote(self, cause: str) -> None:
        self._find(f"{cause}, so it does not vote")
        raise ServerError(DATA_CORRUPTED, cause)

    @contextlib.contextmanager
    def expecting_success(self, purpose: str) -> Iterator[None]:
        """Watch a query that works on any intact server. Damaged catalogs can make it fail with almost any code."""
        try:
            yield
        except ServerError as error:
            if not is_transient(error):
                failing_since = self._failing_since.setdefault(purpose, time.monotonic())
                if time.monotonic() - failing_since > timing.BROKEN_AFTER_S:
                    self._find(f"it cannot {purpose} ({error})")
            raise
        self._failing_since.pop(purpose, None)

    def _find(self, cause: str) -> None:
        if not self.finding:
            self.finding = cause
            log.error("the Postgres data is damaged", cause=cause)


def is_transient(error: ServerError) -> bool:
    """Return whether an intact server can answer one of the node's own queries with `error`."""
    return error.code.startswith(TRANSIENT_CLASSES)


def explain_exit(start_log: LogReader) -> str:
    """Return why a server has exited, from what it has logged since its start."""
    causes = (entry.message for entry in start_log.read() if entry.is_fatal and entry.code != CANNOT_CONNECT_NOW)
    return next(causes, "see postgres.log")
