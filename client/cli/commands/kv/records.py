"""Reads the records of a file for `kv load`, one at a time, so that a file of any size takes bounded memory.

In the `lines` format, a record is the bytes between two line feeds, including any carriage return. The bytes after the
last line feed are a record too, unless there are none. The `jsonl` and `csv` formats are text, in any encoding that
loading/text_files.py reads. Any file may be compressed with gzip. Lines are numbered from 1.

A *dump* is the output of `tenfold kv dump --json`. It is one JSON document, but has each key and its value on a line of
its own, so it can be read like JSON Lines once its brackets and commas are removed.

Invalid input raises BadLine, which carries the line number.
"""

import base64
import json
import re
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from io import BufferedReader
from itertools import islice
from pathlib import Path
from shlex import quote
from typing import Literal, NamedTuple

from tenfold.client.cli.loading.csv_tables import Table
from tenfold.client.cli.loading.errors import BadLine
from tenfold.client.cli.loading.loader import Record
from tenfold.client.cli.loading.text_files import (
    GZIP_ERRORS,
    describe_binary_format,
    open_decompressed,
    read_text_lines,
)
from tenfold.client.cli.output import Exit, fail, note
from tenfold.client.cli.values import JsonObject
from tenfold.client.kv import Kv
from tenfold.client.kv.results import Put
from tenfold.cluster.errors import TenfoldError, invalid
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.limits import DEFAULT, Limits

JSON_BYTES_PER_BYTE_MAX = 6  # JSON writes a control character as \u0001.
JSON_LINE_OVERHEAD_BYTES = 1000  # An allowance for field names, the version and punctuation.
DUMP_FIRST_LINE = '{"items": ['
EMPTY_DUMP = '{"items": []}'
LINE_KEY = re.compile(rb"[0-9]{12}")

FileFormat = Literal["lines", "jsonl", "csv"]
FORMATS_BY_SUFFIX: Mapping[str, FileFormat] = {".csv": "csv", ".tsv": "csv", ".jsonl": "jsonl", ".ndjson": "jsonl"}

Entries = Iterator[tuple[int, bytes, bytes, int | None]]
"""The line number, the key without its prefix, the value and the TTL in milliseconds of each record."""


class RecordFile(NamedTuple):
    """A file to load. Each key is `prefix`, a slash, and a line number or a field. An empty prefix gets no slash.

    `key_field` is the CSV column or JSON field that holds the key (the option --key). It is None for the `lines`
    format, and for JSON Lines whose objects have the fields `key` and `value`.
    """

    path: Path
    prefix: str
    file_format: FileFormat
    key_field: str | None

    @property
    def has_unique_keys(self) -> bool:
        """Whether the keys are certain to be distinct, as line numbers are, so the loader need not check that."""
        return self.file_format == "lines"

    def validate(self) -> None:
        """Raise InvalidArgument if the options contradict each other or the file does not exist."""
        if self.file_format == "lines" and self.key_field is not None:
            raise invalid("key", "a line file has no columns; its keys are line numbers, unless you pass --format")
        if self.file_format == "csv" and self.key_field is None:
            raise invalid("key", "is required for CSV; name the column that holds the key")
        if not self.path.is_file():
            raise invalid("file", f"{self.path} is not a file")

    def warn_unless_text(self) -> None:
        """Warn if a file of lines looks like a binary format or UTF-16. Its bytes are loaded unchanged."""
        if self.file_format != "lines":
            return
        with suppress(OSError, *GZIP_ERRORS), self.path.open("rb") as file:  # The load reports such an error.
            start = open_decompressed(file).peek()
            if problem := describe_binary_format(start):
                note(f"warning: {problem}. Its bytes are stored as they are")
            elif start.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
                note("warning: the file is UTF-16; save it as UTF-8 to store text. Its bytes are stored as they are")

    def records(self, limits: Limits = DEFAULT) -> Iterator[Record]:
        """Yield the records. Raises BadLine at the first one that is malformed or exceeds `limits`."""
        self.validate()
        prefix = key_prefix(self.prefix)
        with self.path.open("rb") as file:
            for line_number, key_suffix, value, ttl_ms in self._read_entries(file, limits):
                key = prefix + key_suffix
                if not 1 <= len(key) <= limits.key_bytes_max:
                    raise BadLine(line_number, f"key: {len(key)} bytes, must be 1 to {limits.key_bytes_max}")
                if len(value) > limits.value_bytes_max:
                    raise BadLine(line_number, f"value: {len(value)} bytes, must be 0 to {limits.value_bytes_max}")
                yield Record(line_number, key, value, file.tell(), ttl_ms)  # The offset is for the progress bar.

    def _read_entries(self, file: BufferedReader, limits: Limits) -> Entries:
        """Read the file with the reader for its format and key option."""
        if self.file_format == "lines":
            return _read_lines(file, limits)
        if self.key_field is None:
            return _read_key_value_objects(file, limits)
        if self.file_format == "jsonl":
            return _read_keyed_objects(file, limits, self.key_field)
        return _read_csv_rows(file, limits, self.key_field)


def choose_format(path: Path, requested: FileFormat, key_field: str | None) -> FileFormat:
    """Return the format to read. Lines have no columns, so with a key the file's extension decides instead."""
    implied = FORMATS_BY_SUFFIX.get(Path(path.name.lower().removesuffix(".gz")).suffix)
    if requested != "lines" or implied is None:
        return requested
    if key_field is not None:
        return implied
    lines = "each line, also the header," if implied == "csv" else "each line"
    note(f"note: {lines} is stored as it is under its line number; pass --key COLUMN to store records by a field")
    return requested


async def refuse_leftover_lines(kv: Kv, source: RecordFile) -> None:
    """Fail the command if the prefix has lines beyond the file's last, which a dump would append to the file."""
    if source.file_format != "lines" or not (stored_count := await _find_last_line(kv, key_prefix(source.prefix))):
        return
    try:
        line_count = sum(1 for _ in islice(source.records(), stored_count))
    except BadLine:  # The load reports it, and fails.
        return
    if line_count < stored_count:
        delete = quote(f"{source.prefix}/")
        remedy = f", or run `tenfold kv delete --prefix {delete}` first" if source.prefix else ""
        fail(
            Exit.FAILED,
            f"{source.path} has {format_count(line_count, 'line')}, but the prefix {source.prefix!r} has lines up to "
            f"{stored_count}, which would remain; nothing was loaded; choose another --prefix{remedy}",
        )


async def _find_last_line(kv: Kv, prefix: bytes) -> int:
    """Return the highest line number that is stored under `prefix`, or 0."""
    async for item in kv.scan(prefix=prefix + b"0", reverse=True, keys_only=True):  # Each number has leading zeros.
        if LINE_KEY.fullmatch(number := item.key.removeprefix(prefix)):
            return int(number)
    return 0


async def put_all(kv: Kv, deadline_s: float, records: Sequence[Record]) -> Sequence[TenfoldError | None]:
    """Write the records as one batch. Return each record's error, or None if it was acknowledged."""
    puts = [Put(record.key, record.value, ttl_ms=record.ttl_ms) for record in records]
    try:
        await kv.batch(puts, deadline_s=deadline_s)
    except TenfoldError as error:
        if not error.results:  # The batch was invalid.
            raise
        return [result.error for result in error.results]
    return [None] * len(puts)


def key_prefix(prefix: str) -> bytes:
    """Return the prefix followed by a slash, or no bytes for an empty prefix."""
    raw = prefix.encode(errors="surrogateescape")
    return raw + b"/" if raw else b""


def _read_lines(file: BufferedReader, limits: Limits) -> Entries:
    """Yield each line as a value. Its key is the line number, padded to twelve digits so that the keys sort."""
    length_max = limits.value_bytes_max
    content = open_decompressed(file)
    line_number = 0
    try:
        read_line = partial(content.readline, length_max + 2)  # Enough for the line feed and one byte too many.
        for line_number, line in enumerate(iter(read_line, b""), 1):
            value = line.removesuffix(b"\n")
            if len(value) > length_max:
                raise BadLine(line_number, f"longer than {length_max} bytes, the limit for a value")
            yield line_number, b"%012d" % line_number, value, None
    except GZIP_ERRORS as error:
        raise BadLine(line_number + 1, f"the compressed file is damaged: {error}") from None


def _read_key_value_objects(file: BufferedReader, limits: Limits) -> Entries:
    """Read JSON Lines with the fields `key` and `value` (or `key_base64`, `value_base64`) and `ttl`, or a dump."""
    record_bytes_max = limits.key_bytes_max + limits.value_bytes_max
    length_max = JSON_BYTES_PER_BYTE_MAX * record_bytes_max + JSON_LINE_OVERHEAD_BYTES
    for line_number, line in _strip_dump_framing(read_text_lines(file, length_max)):
        json_object = _parse_object(line_number, line)
        key, value = _get_bytes(line_number, json_object, "key"), _get_bytes(line_number, json_object, "value")
        yield line_number, key, value, _get_ttl_ms(line_number, json_object, limits)


def _read_keyed_objects(file: BufferedReader, limits: Limits, key_field: str) -> Entries:
    """Read JSON Lines. The key is the field `key_field`, and the value is the whole line. Blank lines are skipped."""
    for line_number, line in read_text_lines(file, limits.value_bytes_max):
        if line.strip():
            key = _get_text(line_number, _parse_object(line_number, line), key_field)
            yield line_number, key.encode(), line.rstrip("\r\n").encode(), None


def is_dump(path: Path) -> bool:
    """Return whether the file starts like the output of `kv dump --json` with at least one item."""
    try:
        with path.open("rb") as file:
            _, first_line = next(read_text_lines(file, len(DUMP_FIRST_LINE)), (0, ""))
            return first_line.strip() == DUMP_FIRST_LINE
    except OSError, BadLine:
        return False


def _strip_dump_framing(lines: Iterator[tuple[int, str]]) -> Iterator[tuple[int, str]]:
    """Yield the lines that hold an object, without blank lines and without the brackets and commas of a dump.

    Both `lines` and the result are pairs of a line number and a line. Raises BadLine if a dump has no closing bracket.
    """
    line_number = 0
    inside_dump = False
    for line_number, line in lines:
        text = line.strip()
        if text == DUMP_FIRST_LINE and not inside_dump:
            inside_dump = True
        elif inside_dump and text.startswith("]"):
            inside_dump = False
        elif text and text != EMPTY_DUMP:
            yield line_number, text.removesuffix(",") if inside_dump else text
    if inside_dump:
        raise BadLine(line_number, "the dump is truncated")


def _read_csv_rows(file: BufferedReader, limits: Limits, key_field: str) -> Entries:
    """Read a CSV table with a header. Each value is the row as a JSON object."""
    table = Table(file, key_field, limits.value_bytes_max, ignores_key_case=True)
    key_field = table.key
    for line_number, row in table.rows():
        if not row[key_field]:
            raise BadLine(line_number, f"the key column {key_field!r} is empty")
        yield line_number, row[key_field].encode(), json.dumps(row, ensure_ascii=False).encode(), None


def _parse_object(line_number: int, line: str) -> JsonObject:
    """Parse a line as a JSON object, keeping its integers as text. Raises BadLine if it is not an object."""
    try:
        json_object = json.loads(line, parse_int=_JsonInteger)
    except (ValueError, RecursionError) as error:
        raise BadLine(line_number, f"not JSON: {error}") from None
    if not isinstance(json_object, dict):
        raise BadLine(line_number, "not a JSON object")
    return json_object


class _JsonInteger(str):
    """A JSON integer kept as text. Nothing computes with it, and `int` rejects more than 4300 digits."""


def _get_text(line_number: int, json_object: JsonObject, field: str) -> str:
    """Return a string or integer field as text that UTF-8 can encode. Raises BadLine if that is impossible."""
    value = json_object.get(field)
    if not isinstance(value, str):  # An integer is a _JsonInteger, and therefore a str.
        raise BadLine(line_number, f"{field!r} is missing, or is not a string or an integer")
    try:
        value.encode()
    except UnicodeEncodeError:  # JSON can express a lone surrogate, and UTF-8 cannot.
        raise BadLine(line_number, f"{field!r} is not valid text") from None
    return value


def _get_ttl_ms(line_number: int, json_object: JsonObject, limits: Limits) -> int | None:
    """Return the field `ttl`, which is in seconds, or None if it is missing or null. Raises BadLine."""
    ttl = json_object.get("ttl")
    if ttl is None:
        return None
    if isinstance(ttl, _JsonInteger | float) and 1 <= (ttl_ms := float(ttl) * 1000) <= limits.ttl_ms_max:
        return round(ttl_ms)
    raise BadLine(line_number, f"ttl: must be null, or 0.001 to {limits.ttl_ms_max // 1000} seconds")


def _get_bytes(line_number: int, json_object: JsonObject, field: str) -> bytes:
    """Return the bytes of a field, from `FIELD_base64` if the record has it and otherwise from `FIELD`."""
    encoded = json_object.get(f"{field}_base64")
    if encoded is None:
        return _get_text(line_number, json_object, field).encode()
    if isinstance(encoded, str) and not isinstance(encoded, _JsonInteger):
        with suppress(ValueError):
            return base64.b64decode(encoded, validate=True)
    raise BadLine(line_number, f"{field}_base64 is not base64")
