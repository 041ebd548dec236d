"""`tenfold cache`: use, configure and monitor the cache and its Redis databases.

The cache is the service behind Tenfold's Redis and memcached protocols. Each numbered database has its own settings. It
keeps its keys only in memory, replicates them (a *durable* database), or caches a part of the key-value store, which is
the separate replicated service behind `tenfold kv`.
"""

import os
import sys
from typing import TYPE_CHECKING, Annotated

import typer
from msgspec.structs import asdict

from tenfold.client.cache import REMOVAL_CAUSES, Cache, Settings, Stats
from tenfold.client.cache.settings import MEMCACHED_DATABASE, key_prefix
from tenfold.client.cli.command import DEFAULT_DIRECTORY, Dir, command, method_command, was_passed
from tenfold.client.cli.lookup import report_location
from tenfold.client.cli.monitor import Every, Iterations, JsonLines, Report, print_reports
from tenfold.client.cli.output import Exit, Output, fail
from tenfold.client.cli.places import Subject, print_places
from tenfold.client.cli.values import Json, JsonObject, bytes_field, parse_duration, parse_text, parse_text_or_stdin
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.formats.sizes import NOT_A_SIZE, to_bytes
from tenfold.cluster.validation import require_in_range

if TYPE_CHECKING:
    from tenfold.client.client import Client
    from tenfold.cluster.handle import ClusterHandle

app = typer.Typer()

Key = Annotated[bytes, typer.Argument(metavar="KEY", parser=parse_text, help="The key.")]
Database = Annotated[int, typer.Option(help="Use this database, from 0 to 15.")]


@command(app)
async def put(
    client: Client,
    output: Output,
    key: Key,
    value: Annotated[
        bytes,
        typer.Argument(metavar="VALUE", parser=parse_text_or_stdin, help="The value. Use `-` to read standard input."),
    ],
    ttl: Annotated[
        float | None, typer.Option(help="Expire the key after this many seconds. Default: the database's TTL, if any.")
    ] = None,
    db: Database = 0,
) -> None:
    """Store a value."""
    await client.cache.put(key, value, ttl=ttl, db=db)
    output.result({"stored": True}, "stored")


@command(app)
async def get(client: Client, output: Output, key: Key, db: Database = 0) -> None:
    """Print a key's value.

    A newline follows the value. The exit code is 1 if the key does not exist.
    """
    value = await client.cache.get(key, db=db)
    if value is None:
        fail(Exit.FAILED, f"no such key: {os.fsdecode(key)}")
    if output.json_wanted:
        output.result(bytes_field("value", value))
    else:
        sys.stdout.buffer.write(value + b"\n")


@command(app)
async def delete(client: Client, output: Output, key: Key, db: Database = 0) -> None:
    """Delete a key."""
    existed = await client.cache.delete(key, db=db)
    output.result({"found": existed}, "deleted" if existed else "was not there")


method_command(
    app,
    Cache.invalidate,
    """Invalidate all keys with a prefix or a tag, and print their number.

    In a durable database, this deletes the keys. In a database that is backed by the key-value store, it removes only
    the cached copies.
    """,
    {
        "db": "Use this database, from 0 to 15.",
        "prefix": "Invalidate the keys that start with this prefix.",
        "tag": "Invalidate the keys that have this tag.",
    },
)
method_command(
    app,
    Cache.commands,
    """List the Redis commands and whether each is supported.""",
    headings={"there": "supported", "lacks": "missing"},  # The column headings for two fields of the result.
)

SETTINGS_COLUMNS = ("db", "policy", "max memory", "write", "store", "ttl s", "jitter")
# The headings for the causes of a key's removal. The causes keep their own names in `--json`.
# "room" means that the memory limit was reached, and "unwritten" that the node stopped before it wrote the key back.
CAUSE_HEADINGS = {"room": "evicted", "ttl": "expired", "unwritten": "lost writes"}
CAUSE_COLUMNS = tuple(CAUSE_HEADINGS.get(cause, cause) for cause in REMOVAL_CAUSES)
STATS_COLUMNS = ("db", "keys", "bytes", "hits", "misses", "hit ratio", *CAUSE_COLUMNS, "hot keys (hits/s)")
HOT_KEYS_SHOWN = 3


def parse_size(argument: str) -> int:
    try:
        return to_bytes("size", argument)
    except InvalidArgument:
        raise typer.BadParameter(f"{argument!r} {NOT_A_SIZE}") from None


@command(app)
async def configure(
    client: Client,
    output: Output,
    db: Annotated[int, typer.Argument(metavar="DB", help="The number of the database, from 0 to 15.")],
    policy: Annotated[str | None, typer.Option(help="Set the eviction policy: s3fifo, lru, lfu or fifo.")] = None,
    max_memory: Annotated[
        int | None,
        typer.Option(
            parser=parse_size,
            metavar="SIZE",
            help="Limit the database's memory on each node, such as 64MB. With 0, only the node's overall limit "
            "applies.",
        ),
    ] = None,
    write: Annotated[
        str | None,
        typer.Option(
            help="Choose how writes are stored. `durable` replicates them and `none` keeps them only in memory. "
            "`through`, `around` and `back` make the database a write-through, write-around or write-back cache "
            "of the key-value store."
        ),
    ] = None,
    store: Annotated[
        str | None, typer.Option(help="Cache the keys under this prefix of the key-value store, such as users/.")
    ] = None,
    ttl: Annotated[
        float | None,
        typer.Option(
            parser=parse_duration,
            metavar="DURATION",
            help="Give this TTL, such as 1h, to keys that are written without one. In a cache of the key-value store, "
            "they are then deleted from the store too. 0 means no expiry.",
        ),
    ] = None,
    jitter: Annotated[
        float | None,
        typer.Option(
            metavar="FRACTION",
            help="Shorten that TTL by a random fraction up to this one (0 to 1), so that keys do not expire together.",
        ),
    ] = None,
) -> None:
    """Change the settings of a database.

    The change applies to all nodes. Settings that you omit stay as they are. Changing --write or --store discards the
    keys that the database holds in memory.
    """
    settings = await client.cache.configure(
        db, policy=policy, max_memory=max_memory, write=write, store=store, ttl=ttl, jitter=jitter
    )
    output.table(_settings_document(db, settings), SETTINGS_COLUMNS, [_settings_row(db, settings)])


@command(app, context_settings={"ignore_unknown_options": True})  # for negative numbers, as in LRANGE jobs 0 -1
async def run(
    client: Client,
    output: Output,
    words: Annotated[
        list[bytes], typer.Argument(metavar="WORD...", parser=parse_text, help="The command and its arguments.")
    ],
    db: Database = 0,
    directory: Dir = DEFAULT_DIRECTORY,
) -> None:
    """Send one Redis command, and print its reply.

    For example, run `tenfold cache run SET greeting hello`. Each element of a list gets a line, a missing value is
    `(nil)`, and bytes that are not UTF-8 are escaped.
    """
    if words[0].upper() in (b"FLUSHALL", b"FLUSHDB"):
        report_location(directory)
    reply = _decode(await client.cache.run(*words, db=db))
    output.result({"reply": reply}, _format_reply(reply))


def _decode(reply: Json) -> Json:
    if isinstance(reply, list):
        return [_decode(element) for element in reply]
    if isinstance(reply, Exception):  # an error within a list
        return f"(error) {reply}"
    return reply.decode(errors="backslashreplace") if isinstance(reply, bytes) else reply


def _format_reply(reply: Json) -> str:
    if isinstance(reply, list):
        return "\n".join(map(_format_reply, reply))
    return "(nil)" if reply is None else str(reply)


@command(app)
async def locate(
    cluster: ClusterHandle,
    client: Client,
    output: Output,
    keys: Annotated[list[bytes], typer.Argument(metavar="KEY...", parser=parse_text, help="The keys.")],
    db: Database = 0,
) -> None:
    """Show the shard, the replicas and the leader of keys, which need not exist.

    All keys of a durable database are in one shard. A database that is only in memory keeps a key on the leader alone.
    """
    settings = await client.cache.settings()
    prefix = key_prefix(db, settings[require_in_range("db", db, 0, len(settings) - 1)])
    await print_places(cluster, output, [Subject({"key": key}, prefix + key) for key in keys])


@command(app)
async def show(client: Client, output: Output) -> None:
    """Show the settings of each database."""
    databases = list(enumerate(await client.cache.settings()))
    documents = [_settings_document(db, settings) for db, settings in databases]
    output.table(documents, SETTINGS_COLUMNS, [_settings_row(db, settings) for db, settings in databases])


def _settings_document(db: int, settings: Settings) -> JsonObject:
    """Return a database's number and settings as `--json` shows them."""
    return {"db": db, **asdict(settings)}


def _settings_row(db: int, settings: Settings) -> list[object]:
    """Return a database's cells for SETTINGS_COLUMNS. A setting that is off is shown as `-`."""
    ttl_s = settings.ttl_ms / 1000 if settings.ttl_ms else "-"
    return [
        db,
        settings.policy,
        settings.bytes_max or "-",
        settings.write,
        settings.store or "-",
        ttl_s,
        settings.jitter or "-",
    ]


@command(app)
async def stats(
    client: Client,
    context: typer.Context,
    watch: Annotated[bool, typer.Option("--watch", help="Refresh the report until interrupted.")] = False,
    every: Every = 1.0,
    iterations: Iterations = None,
    json: JsonLines = False,
) -> None:
    """Show each database's size, hit ratio, removed keys by cause, and hottest keys.

    Without --watch or --iterations, it prints one report.
    """
    prints_one_report = not watch and iterations is None
    if prints_one_report and was_passed(context, "every"):
        raise typer.BadParameter("needs --watch or --iterations", param_hint="--every")

    async def fetch_report() -> Report:
        databases = await client.cache.stats()
        document = {"databases": [asdict(database) for database in databases]}
        return Report(document, STATS_COLUMNS, [_stats_row(database) for database in databases])

    await print_reports(fetch_report, every, 1 if prints_one_report else iterations, json_wanted=json)


def _stats_row(database: Stats) -> list[object]:
    """Return a database's cells for STATS_COLUMNS.

    `database.lost` counts the removed keys by cause, and `database.hot` has the hits per second of the most read keys.
    """
    hit_ratio = f"{database.hits / max(1, database.hits + database.misses):.1%}"
    hot_keys = " ".join(f"{key}:{hits}" for key, hits in list(database.hot.items())[:HOT_KEYS_SHOWN])
    return [
        "memcached" if database.db == MEMCACHED_DATABASE else database.db,
        database.keys,
        database.bytes,
        database.hits,
        database.misses,
        hit_ratio,
        *(database.lost.get(cause, 0) for cause in REMOVAL_CAUSES),
        hot_keys or "-",
    ]
