"""`tenfold kv`: read, write and watch keys.

Keys and values are bytes. Without --json, the commands write them to standard output unchanged. With --json,
`bytes_field` makes a field NAME of UTF-8 data, and a field NAME_base64 of any other data.

Two kinds of token occur here. A *fencing token* is the number that comes with each grant of a lock, and a read or a
write can be made conditional on it. A *resume token* is the position from which a watch can continue.
"""

import asyncio
import itertools
import os
import sys
from functools import partial
from json import dumps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from tenfold.client.cli.command import DEFAULT_DIRECTORY, Dir, command, was_passed
from tenfold.client.cli.fences import IfFence
from tenfold.client.cli.interrupts import clear_cancellation
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.client.cli.places import Subject, print_places
from tenfold.client.cli.values import bytes_field, parse_text, parse_text_or_stdin
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.types import AGE_UNKNOWN_MS

if TYPE_CHECKING:
    from tenfold.client.client import Client
    from tenfold.client.kv.scan import Scan
    from tenfold.client.kv.watch import Watch, WatchEvent
    from tenfold.cluster.handle import ClusterHandle

app = typer.Typer()


TextOption = partial(typer.Option, parser=parse_text, metavar="TEXT", show_default=False)
Key = Annotated[bytes, typer.Argument(metavar="KEY", parser=parse_text, help="The key.")]
Prefix = Annotated[bytes, TextOption("--prefix", help="Include only keys that start with this prefix.")]
Consistency = Annotated[
    Literal["linearizable", "lease", "stale", "eventual"],
    typer.Option(
        "--consistency",
        callback=lambda level: "stale" if level == "eventual" else level,
        help="Choose the read consistency. `linearizable` always returns the latest write. `lease` is faster, "
        "but assumes that clock rates differ by less than 10%. `stale`, or `eventual`, reads from any replica.",
    ),
]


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
        float | None, typer.Option("--ttl", help="Expire the key after this many seconds. Default: never.")
    ] = None,
    ttl_ms: Annotated[int | None, typer.Option("--ttl-ms", help="Expire the key after this many milliseconds.")] = None,
    if_version: Annotated[
        int | None,
        typer.Option(
            "--if-version",
            help="Write only if the key has this version. Use 0 to write only if the key does not exist.",
        ),
    ] = None,
    if_fence: IfFence = None,
) -> None:
    """Write a key and print its new version."""
    version = await client.kv.put(key, value, ttl=ttl, ttl_ms=ttl_ms, if_version=if_version, if_fence=if_fence)
    output.result({"version": version}, str(version))


@command(app)
async def get(
    client: Client, output: Output, key: Key, consistency: Consistency = "linearizable", if_fence: IfFence = None
) -> None:
    """Print a key's value.

    A newline follows the value. The exit code is 1 if the key does not exist. With --json, `ttl` is the seconds that
    the key has left.
    """
    item = await client.kv.get(key, consistency=consistency, if_fence=if_fence)
    if item is None:
        fail(Exit.FAILED, f"no such key: {os.fsdecode(key)}")
    if output.json_wanted:
        output.result(
            {**bytes_field("value", item.value), "version": item.version, "stale_ms": item.stale_ms, "ttl": item.ttl}
        )
        return
    if consistency == "stale":
        if item.stale_ms < AGE_UNKNOWN_MS:  # The replica reports AGE_UNKNOWN_MS if it knows no bound on the age.
            note(f"at most {item.stale_ms} ms old")
        else:
            note("age unknown: the replica has not heard from a leader since it started")
    sys.stdout.buffer.write(item.value + b"\n")


@command(app)
async def locate(
    cluster: ClusterHandle,
    output: Output,
    keys: Annotated[list[bytes], typer.Argument(metavar="KEY...", parser=parse_text, help="The keys.")],
) -> None:
    """Show the hash, the shard, the replicas and the leader of keys.

    The keys need not exist. If a key has a hash tag, as in {user1}/cart, only the tag is hashed.
    """
    await print_places(cluster, output, [Subject({"key": key}, key) for key in keys])


@command(app)
async def delete(
    client: Client,
    output: Output,
    key: Annotated[
        bytes | None, typer.Argument(metavar="KEY", parser=parse_text, help="The key. Omit it if you pass --prefix.")
    ] = None,
    prefix: Annotated[bytes | None, TextOption("--prefix", help="Delete all keys that start with this prefix.")] = None,
    if_version: Annotated[
        int | None, typer.Option("--if-version", help="Delete only if the key has this version.")
    ] = None,
    if_fence: IfFence = None,
) -> None:
    """Delete a key, or all keys with a prefix.

    Deleting a prefix is not atomic. After an error, run the command again.
    """
    if prefix is not None and key is None and if_version is None:
        deleted = await client.kv.delete_prefix(prefix, if_fence=if_fence)
        output.result({"deleted": deleted}, f"{format_count(deleted, 'key')} deleted")
        return
    if prefix is not None or key is None:
        raise typer.BadParameter("pass either KEY or --prefix; --if-version requires KEY", param_hint="KEY")
    existed = await client.kv.delete(key, if_version=if_version, if_fence=if_fence)
    output.result({"found": existed}, "deleted" if existed else "was not there")


@command(app)
async def scan(
    client: Client,
    output: Output,
    prefix: Prefix = b"",
    start: Annotated[bytes, TextOption("--start", help="Start at this key (inclusive).")] = b"",
    end: Annotated[bytes, TextOption("--end", help="Stop at this key (exclusive).")] = b"",
    limit: Annotated[
        int | None, typer.Option("--limit", help="Stop after this many keys and print a cursor. Default: no limit.")
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="List in descending order.")] = False,
    keys_only: Annotated[bool, typer.Option("--keys-only", help="Print the keys without their values.")] = False,
    cursor: Annotated[
        str | None, typer.Option("--cursor", help="Resume from the cursor that an earlier scan printed.")
    ] = None,
    consistency: Consistency = "linearizable",
    if_fence: IfFence = None,
) -> None:
    """List keys and their values in key order.

    Each line has a key, a tab and the value. The scan reads each shard page by page, so it is not a snapshot of one
    moment.
    """
    items = client.kv.scan(
        prefix=prefix,
        start=start,
        end=end,
        limit=limit,
        reverse=reverse,
        keys_only=keys_only,
        cursor=cursor,
        consistency=consistency,
        if_fence=if_fence,
    )
    if output.json_wanted:
        await write_scan_as_json(items, keys_only=keys_only, is_dump=False)
        return
    async for item in items:
        line = item.key if keys_only else b"%b\t%b" % (item.key, item.value)
        sys.stdout.buffer.write(line + b"\n")
    if items.cursor is not None:
        note(f"cursor: {items.cursor}")


async def write_scan_as_json(items: Scan, *, keys_only: bool = False, is_dump: bool = True) -> None:
    """Stream a scan to stdout as the document `{"items": [...]}`, with one item per line.

    If the scan fails, the document is left unfinished, so a reader cannot mistake it for the complete result.

    `keys_only` leaves out the values. A dump lacks the "cursor" from which a later scan can resume, and has a "ttl"
    only if a put can set it. A bound cache database can store a longer one.
    """
    from tenfold.cluster.limits import DEFAULT

    write = sys.stdout.buffer.write
    write(b'{"items": [')
    is_empty = True
    async for item in items:
        document = {**bytes_field("key", item.key), "version": item.version}
        if not keys_only:
            document |= bytes_field("value", item.value)
        if not is_dump or (item.ttl is not None and item.ttl * 1000 <= DEFAULT.ttl_ms_max):
            document["ttl"] = item.ttl
        separator = b"\n" if is_empty else b",\n"
        write(separator + dumps(document, ensure_ascii=False).encode())
        is_empty = False
    write(b"]" if is_empty else b"\n]")
    if not is_dump:
        write(b', "cursor": ' + dumps(items.cursor).encode())
    write(b"}\n")


@command(app)
async def count(
    client: Client,
    output: Output,
    prefix: Prefix = b"",
    consistency: Consistency = "linearizable",
    if_fence: IfFence = None,
) -> None:
    """Count keys."""
    key_count = await client.kv.count(prefix, consistency=consistency, if_fence=if_fence)
    output.result({"count": key_count}, str(key_count))


@command(app)
async def watch(
    client: Client,
    key: Annotated[
        bytes | None,
        typer.Argument(metavar="KEY", parser=parse_text, help="The key to watch. Omit it if you pass --prefix."),
    ] = None,
    prefix: Annotated[bytes | None, TextOption("--prefix", help="Watch all keys that start with this prefix.")] = None,
    token: Annotated[str | None, typer.Option("--token", help="Resume after the event that had this token.")] = None,
    events: Annotated[
        int | None, typer.Option("--events", help="Exit after this many events. Default: run until interrupted.", min=1)
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print each event as one line of JSON.")] = False,
) -> None:
    """Print the changes to a key or a prefix as they happen.

    Each line has the version, the type of change, the key and the value. On exit, the command prints a resume token to
    standard error. With --json, every event has a token, and an interrupted watch prints the last token as a final
    document.

    If the changes after --token are no longer available, the command prints the oldest valid token and fails.
    """
    if (key is None) == (prefix is None):
        raise typer.BadParameter("pass either KEY or --prefix", param_hint="KEY")
    try:
        async with client.kv.watch(key, prefix=prefix, token=token) as changes:
            note("watching")
            await _print_changes(changes, events, json)
    except TenfoldError as error:
        if _history_is_gone(error):  # That can happen when the watch opens as well as later.
            note(f"token: {error.details['oldest_token']}")
        raise


async def _print_changes(changes: Watch, event_limit: int | None, json: bool) -> None:
    """Print events until `event_limit` is reached or the command is interrupted, and then the resume token.

    After an error, the token is printed only if it is still valid. With `json`, every event has a token, so the normal
    end at `event_limit` needs none.
    """
    try:
        for _ in range(event_limit) if event_limit else itertools.count():
            _write_line(_format_event(await anext(changes), json))
    except asyncio.CancelledError:  # An interrupt is the normal way to end a watch.
        clear_cancellation()
        if json:
            _write_line(dumps({"token": changes.token}).encode())
    except TenfoldError as error:
        if not _history_is_gone(error):
            note(f"token: {changes.token}")
        raise
    if not json:
        note(f"token: {changes.token}")


def _history_is_gone(error: TenfoldError) -> bool:
    """Return whether the changes after a watch's token are no longer available. The error then has the oldest token."""
    return "oldest_token" in error.details


def _write_line(line: bytes) -> None:
    """Write a line to stdout and flush it, so that a pipe receives each event at once."""
    sys.stdout.buffer.write(line + b"\n")
    sys.stdout.buffer.flush()


def _format_event(event: WatchEvent, json: bool) -> bytes:
    """Format an event as JSON, or as its version, change, key and value separated by tabs."""
    if not json:
        return b"%d\t%s\t%s\t%s" % (event.version, event.change.encode(), event.key, event.value)
    document = {"version": event.version, "change": str(event.change), **bytes_field("key", event.key)}
    return dumps({**document, **bytes_field("value", event.value), "token": event.token}, ensure_ascii=False).encode()


@command(app)
async def load(
    output: Output,
    context: typer.Context,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The file to load.")],
    prefix: Annotated[
        str | None,
        typer.Option(
            "--prefix",
            help="Store the keys as PREFIX/KEY. Pass an empty string for no prefix. Default: the file's name.",
        ),
    ] = None,
    file_format: Annotated[
        Literal["lines", "jsonl", "csv"],
        typer.Option("--format", help="Read the file in this format. With --key, the default follows its extension."),
    ] = "lines",
    key_field: Annotated[
        str | None, typer.Option("--key", metavar="COLUMN", help="Take the key from this CSV column or JSON field.")
    ] = None,
    directory: Dir = DEFAULT_DIRECTORY,
    deadline: Annotated[float, typer.Option("--deadline", help="Give up on a record after this many seconds.")] = 60.0,
) -> None:
    """Store each record of a file under its own key.

    With `--format lines`, each line is stored under its line number, starting at PREFIX/000000000001. With `csv`, each
    row is stored as a JSON object under the value of its --key column. With `jsonl`, each line is stored under the
    value of its --key field. Without --key, `jsonl` expects objects with the fields `key`, `value` and optionally
    `ttl` in seconds, or the output of `tenfold kv dump --json`, whose keys get no prefix by default.

    The file may be compressed with gzip. CSV and JSON may be UTF-8 or UTF-16. If records have the same key, the last
    one wins and a warning is printed. Loading stops at the first invalid record and keeps what was already stored.
    Existing keys that are not in the file are not deleted, so `lines` refuses a prefix that holds a longer file.
    """
    from tenfold.client.cli.commands.kv.records import (
        RecordFile,
        choose_format,
        is_dump,
        put_all,
        refuse_leftover_lines,
    )
    from tenfold.client.cli.loading import loader

    if not was_passed(context, "file_format"):
        file_format = choose_format(file, file_format, key_field)
    if prefix is None:
        restores_dump = file_format == "jsonl" and key_field is None and is_dump(file)
        prefix = "" if restores_dump else file.name
    source = RecordFile(file, prefix, file_format, key_field)
    source.validate()
    source.warn_unless_text()

    async def load_file(client: Client, result: loader.LoadResult) -> None:
        """Write the file's records, and count the outcomes in `result`."""
        await refuse_leftover_lines(client.kv, source)
        await loader.Loader(partial(put_all, client.kv, deadline), source, result).run()

    await loader.load(output, load_file, directory, deadline, file, prefix=prefix)


@command(app)
async def dump(
    client: Client,
    output: Output,
    prefix: Annotated[str, typer.Option("--prefix", help="Dump only the keys under PREFIX/. Default: all keys.")] = "",
) -> None:
    """Print all values in key order, one per line.

    This reproduces a file that was loaded with `--format lines`. With --json, the output also has the keys, their
    versions and their TTLs, uses base64 for data that is not UTF-8, and can be loaded with
    `tenfold kv load --format jsonl`.
    """
    from tenfold.client.cli.commands.kv.records import key_prefix

    items = client.kv.scan(prefix=key_prefix(prefix))
    if output.json_wanted:
        await write_scan_as_json(items)
        return
    record_count = 0
    async for item in items:
        sys.stdout.buffer.write(item.value + b"\n")
        record_count += 1
    note(format_count(record_count, "record"))
