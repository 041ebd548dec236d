"""The dashboard's pages for the services that have none of their own, made from the records of their dumps.

A *resource* is a collection, a table, a topic or the like. docs/internals/backup.md lists the records of each service.
"""

from dataclasses import dataclass
from functools import partial

from tenfold.client import dump
from tenfold.client.ui.connection import Connection
from tenfold.client.ui.services.formatting import code_cell, entry_link, expandable_cell, printable
from tenfold.client.ui.services.page import PAGE_ROWS, Cell, Hint, Page, Query, Table, number, page_by_name
from tenfold.cluster.errors import invalid
from tenfold.proto.gen.dump_pb2 import BrowseRequest

EXCERPT_LIFETIME_S = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordPages:
    """The pages of one service.

    `resource`, `key` and `value` are the headings of columns. Without a `resource`, all records are on one list. The
    nodes are asked only once `protocol`, if any, has had a client. `variable` has the address for its clients.
    """

    service: str
    protocol: str
    variable: str
    resource: str
    records: str
    key: str = "Key"
    value: str = "Value"
    notice: str = ""

    async def browse(self, connection: Connection, query: Query) -> Page:
        """Return the service's resources, or the records of the one that the query names."""
        client = await connection.client()
        empty = Hint(
            f"There are no {self.records.lower()}. Clients connect to {self.variable}.", connection.command_line("env")
        )
        if self.protocol and not await connection.cluster.has_used_protocol(self.protocol):
            return Page(command="", empty=empty)
        has_resource = bool(query.name) or not self.resource
        request = BrowseRequest(
            service=self.service, resource=query.name if has_resource else None, prefix=query.prefix
        )
        fetch = partial(dump.browse, client, connection.running, request)
        excerpt = await connection.cached(f"records {request}", EXCERPT_LIFETIME_S, fetch)
        table, cursor = self._list_records(excerpt, query) if has_resource else self._list_resources(excerpt, query)
        return Page(
            command="",
            title=printable(query.name),
            notice=self._notice(excerpt, has_resource),
            facts={self.records: f"{sum(excerpt.counts.values()):,}"} if has_resource and excerpt.counts else {},
            filter=self.key and f"{self.key} prefix" if has_resource else f"{self.resource} prefix",
            tables=[table],
            empty=Hint("Nothing could be read.") if excerpt.missing_shards else empty,
            cursor=cursor,
        )

    def _list_resources(self, excerpt: dump.Excerpt, query: Query) -> tuple[Table, str | None]:
        names, cursor = page_by_name(excerpt.counts, str, query)
        rows = [[entry_link(name), number(excerpt.counts[name])] for name in names]
        return Table((self.resource, self.records), rows), cursor

    def _list_records(self, excerpt: dump.Excerpt, query: Query) -> tuple[Table, str | None]:
        """Return one page of records. The cursor is a position, because not every record has a key."""
        if query.cursor and not (query.cursor.isdecimal() and len(query.cursor) <= len(str(dump.BROWSED_MAX))):
            raise invalid("cursor", f"must be a number up to {dump.BROWSED_MAX}")
        start = int(query.cursor or 0)
        end = start + PAGE_ROWS
        has_keys = any(record.key for record in excerpt.records)
        rows: list[list[Cell]] = [
            [*([code_cell(record.key)] if has_keys else []), expandable_cell(record.value)]
            for record in excerpt.records[start:end]
        ]
        columns = (self.key, self.value) if has_keys else (self.value,)
        return Table(columns, rows), str(end) if end < len(excerpt.records) else None

    def _notice(self, excerpt: dump.Excerpt, has_resource: bool) -> str:
        """Say what the page leaves out."""
        sentences = [self.notice] if has_resource and self.notice and excerpt.records else []
        if dump.BROWSED_MAX in (len(excerpt.records), len(excerpt.counts)):
            sentences.append(f"Only the first {dump.BROWSED_MAX} are listed.")
        if excerpt.missing_shards:
            shards = ", ".join(map(str, excerpt.missing_shards))
            sentences.append(f"Data may be missing, because these shards have no leader that answers: {shards}.")
        return " ".join(sentences)


REDIS = RecordPages(service="redis", protocol="redis", variable="REDIS_URL", resource="Database", records="Keys")
