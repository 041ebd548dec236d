"""Loading CSV files as keys. tests/extensions/search/commands compares the loaders of keys, items and documents."""

import csv
import gzip
import io
import json
from contextlib import nullcontext
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.client.cli.commands.kv.records import RecordFile, put_all
from tenfold.client.cli.loading import loader
from tenfold.client.cli.loading.csv_tables import Table
from tenfold.client.cli.loading.errors import BadLine
from tenfold.client.cli.loading.loader import Loader, LoadResult
from tenfold.client.cli.output import Output
from tests.client.cli import csv_files

write = csv_files.write


@given(st.lists(st.tuples(*[st.text('a ,;\t"\r\n', min_size=1)] * 2), max_size=4), st.sampled_from(",;\t"))
def test_what_the_csv_module_quotes_is_read_back(rows, delimiter):
    text = io.StringIO()
    csv.writer(text, delimiter=delimiter, quoting=csv.QUOTE_ALL).writerows([("x", "y"), *rows])
    table = Table(io.BufferedReader(io.BytesIO(text.getvalue().encode())))
    assert [(row["x"], row["y"]) for _, row in table.rows()] == rows


def test_whitespace_is_dropped_only_outside_quotes():
    text = b'x,y,z\n a ,\t" b , c " , "d \r\n e"\n5" ,"",' + b"f" * 200_000
    assert list(Table(io.BufferedReader(io.BytesIO(text))).rows()) == [
        (3, {"x": "a", "y": " b , c ", "z": "d \r\n e"}),
        (4, {"x": '5"', "y": "", "z": "f" * 200_000}),
    ]


def test_every_skipped_row_with_a_value_is_reported():
    notes = []
    text = b"Prices\n\nlamp,9\nid,price,zip\na,1,2\nid,price,zip\nb,3,4\n"
    assert len(list(Table(io.BufferedReader(io.BytesIO(text)), "id", notify=notes.append).rows())) == 2
    assert notes == [
        "line 4 is the header; skipped the title in line 1: 'Prices'",
        "line 4 is the header; skipped the title in line 3: 'lamp,9'",
        "line 6 repeats the header; skipped it",
    ]


def test_an_open_quote_is_reported_without_reading_the_whole_file():
    content = io.BytesIO(b'x,y\n1,"open\n' + b"2,3\n" * 100_000)
    file = io.BufferedReader(content, 1024)
    with pytest.raises(BadLine, match="line 2: a row is longer than 100 characters"):
        list(Table(file, length_max=100).rows())
    assert content.tell() < 20_000


def test_a_gzip_file_of_lines_is_unpacked(write):
    packed = gzip.compress(b"order 1\norder 2\n")
    assert [record.value for record in RecordFile(write(packed), "p", "lines", None).records()] == [
        b"order 1",
        b"order 2",
    ]
    with pytest.raises(BadLine, match="damaged"):
        list(RecordFile(write(packed[:-5]), "p", "lines", None).records())


async def test_duplicate_keys_are_counted_and_reported(client, write, capsys, monkeypatch):
    path = write("id,n\na,1\nb,2\na,3\na,4\n")

    async def work(client, result: LoadResult):
        await Loader(partial(put_all, client.kv, 60.0), RecordFile(path, "p", "csv", "id"), result).run()

    monkeypatch.setattr(loader, "connect", lambda *_: nullcontext(client))
    await loader.load(Output(True), work, path.parent, 60.0, path)
    output, notes = capsys.readouterr()
    assert json.loads(output)["duplicates"] == 2 and "line 4 has the same key as line 2" in notes
    assert json.loads((await client.kv.get("p/a")).value)["n"] == "4"
