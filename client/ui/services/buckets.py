"""The dashboard's pages for object storage: the list of buckets, and the objects in one bucket."""

from datetime import datetime

from tenfold.client.client import Client
from tenfold.client.ui.connection import Connection
from tenfold.client.ui.services.formatting import code_cell, entry_link, printable, size_cell
from tenfold.client.ui.services.page import PAGE_ROWS, Cell, Hint, Page, Query, Table, page_by_name
from tenfold.cluster.access.callers import ON_BEHALF_OF
from tenfold.cluster.protocols import USER


async def browse(connection: Connection, query: Query) -> Page:
    """Return the list of buckets, or the objects of the bucket that the query names."""
    client = await connection.client()
    if query.name:
        return await _show_bucket(connection, client, query)
    buckets, cursor = page_by_name(await client.blob.buckets(), lambda bucket: bucket.name, query)
    # A bucket's `made` is its creation time.
    return Page(
        command=connection.command_line("blob", "ls"),
        filter="Name prefix",
        tables=[
            Table(("Bucket", "Created"), [[entry_link(bucket.name), _time_cell(bucket.made)] for bucket in buckets])
        ],
        empty=Hint("There are no buckets yet.", connection.command_line("blob", "create", "photos")),
        cursor=cursor,
    )


async def _show_bucket(connection: Connection, client: Client, query: Query) -> Page:
    """Return the page of one bucket: its settings, and one page of the objects with the query's prefix."""
    settings = await client.blob.settings(query.name)
    with ON_BEHALF_OF.set(USER):
        # The one extra object shows whether there is a next page.
        objects = await client.blob.list(query.name, query.prefix, after=query.cursor, limit=PAGE_ROWS + 1)
    rows = [
        [code_cell(entry.key), size_cell(entry.size or 0), _time_cell(entry.modified), code_cell(entry.etag)]
        for entry in objects[:PAGE_ROWS]
    ]
    return Page(
        command=connection.command_line("blob", "ls", "--recursive", name=query.name),
        title=printable(query.name),
        facts={
            "Versioning": "on" if settings.versions else "off",
            "Encryption": "on" if settings.encrypted else "off",
            "Erasure coding": settings.coding or "off",
        },
        filter="Key prefix",
        tables=[Table(("Object", "Size", "Modified", "ETag"), rows)],
        empty=Hint("This bucket is empty."),
        cursor=objects[PAGE_ROWS - 1].key if len(objects) > PAGE_ROWS else None,
    )


def _time_cell(moment: datetime | None) -> Cell:
    """Return a cell with a date and time in the local time zone, or with a dash if `moment` is None."""
    return Cell(f"{moment.astimezone():%Y-%m-%d %H:%M:%S}" if moment else "–")
