"""The files of `kv load`, `items load`, `search load` and `queue send --file`. The first byte selects the reader.

Only BadLine or InvalidArgument escapes. JSON is read the same way wherever the reader's buffer ends, and any text
survives in a quoted CSV field.
"""

import asyncio
import csv
import gzip
import io
import tempfile
from contextlib import redirect_stderr, suppress
from pathlib import Path
from unittest.mock import patch

from tenfold.client.cli.commands.kv.records import RecordFile
from tenfold.client.cli.loading import text_files
from tenfold.client.cli.loading.csv_tables import Table
from tenfold.client.cli.loading.errors import BadLine
from tenfold.client.cli.loading.lines import read_line_batches
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.items.client.schema import Schema
from tenfold.extensions.items.commands.documents import Documents as ItemFile
from tenfold.extensions.search.commands.documents import Documents as DocumentFile

INPUT_BYTES_MAX = 4096
FINDINGS = {
    "an exponent that Decimal cannot hold": b'\2{"k": 1e999999999999999999999}',
    "a number at the end of the buffer": b"\t[1234567890]",
}
SCHEMA = Schema(
    {
        "TableId": "things",
        "KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "k", "AttributeType": "S"}],
    }
)
WORDS = (
    r'"k": "Item": "Items": {"S": {"N": {"B": {"L":[ {"M":{ {"SS":[ {"NULL":true} "key": "value_base64": [ ] { } , ; | '
    r'" "" \ud800 \u0000 1e999999999999999999999 -0.5 NaN null true sep= ``` // 1.234,5'
)
DICTIONARY = [
    b"\r\n",
    b"\n",
    b"\t",
    b"\xef\xbb\xbf",
    b"\xff\xfe",
    b"[" * 500,
    *(word.encode() for word in WORDS.split()),
]


def load_items(path):
    items = ItemFile(path, SCHEMA)
    asyncio.run(items.find_numbers(infer=True))
    return list(items.records())


def send_lines(path):
    with path.open("rb") as file:
        return list(read_line_batches(file))


def read_json(data):
    """Return the values, and the line of the error if there is one."""
    values = []
    try:
        values.extend(text_files.read_json_values(io.BufferedReader(io.BytesIO(data))))
    except BadLine as error:
        return values, error.line
    return values, None


def check_json_buffers(path):
    data = path.read_bytes()
    if data.isascii() and b"\0" not in data:  # where decoding fails depends on the buffer
        expected = read_json(data)
        with patch.object(text_files, "CHUNK_CHARACTERS", 7):
            assert read_json(data) == expected


def check_csv_round_trip(path):
    text = path.read_bytes().decode(errors="replace")
    table = io.StringIO()
    csv.writer(table, quoting=csv.QUOTE_ALL).writerows([("k", "text"), ("1", text)])
    file = io.BufferedReader(io.BytesIO(table.getvalue().encode()))
    if not text_files.describe_binary_format(file.peek()):
        try:
            assert [row for _, row in Table(file, "k").rows()] == [{"k": "1", "text": text}]
        except BadLine as error:
            raise AssertionError("a valid table is refused") from error


READERS = (
    load_items,
    lambda path: list(DocumentFile(path).records()),
    lambda path: list(DocumentFile(path, "json", "k").records()),
    lambda path: list(DocumentFile(path, "csv").records()),
    lambda path: list(RecordFile(path, "p", "jsonl", None).records()),
    lambda path: list(RecordFile(path, "p", "jsonl", "k").records()),
    lambda path: list(RecordFile(path, "p", "csv", "k").records()),
    lambda path: list(RecordFile(path, "p", "lines", None).records()),
    send_lines,
    check_json_buffers,
    check_csv_round_trip,
)


def seeds():
    table = 'Title\r\n\r\nk;price;text\r\na;1.234,5;" x ""y""\n"\r\nb;-2;é\r\n'
    files = [
        b'[{"k": "a", "n": [1.5, -2e3, null, true]},\n {"k": "b", "m": {"s": "\\u00e9"}}]',
        b'{"Item": {"k": {"S": "a"}, "l": {"L": [{"N": "1"}, {"BS": ["AA=="]}]}}}\n{"Items": [{"k": {"S": "b"}}]}\n',
        b'{"items": [\n{"key": "a", "value_base64": "AA==", "k": 1},\n]}\n',
        table.encode("utf-8-sig"),
        table.encode("utf-16"),
        gzip.compress(b"k,n\na,1\n", mtime=0),
    ]
    return [bytes([reader]) + file for reader in range(len(READERS)) for file in files]


def check(data):
    if not data:
        return
    with tempfile.NamedTemporaryFile() as file, redirect_stderr(io.StringIO()), suppress(BadLine):
        file.write(data[1:])
        file.flush()
        try:
            READERS[data[0] % len(READERS)](Path(file.name))
        except TenfoldError as error:
            assert error.code is Code.INVALID_ARGUMENT
