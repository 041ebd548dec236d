"""CSV files as documents and items: every loader reads the same rows, and numbers are recognised."""

import bz2
import gzip
import json
from decimal import Decimal
from types import SimpleNamespace

import pytest

from tenfold.client.cli.commands.kv.records import RecordFile
from tenfold.client.cli.loading.errors import BadLine
from tenfold.extensions.items.attribute_values import decode_value
from tenfold.extensions.items.client.definitions import build_create_request, describe_new_table
from tenfold.extensions.items.client.schema import Schema
from tenfold.extensions.items.commands.columns import find_number_columns
from tenfold.extensions.items.commands.documents import Documents as ItemDocuments
from tenfold.extensions.search.commands.documents import Documents
from tenfold.extensions.search.commands.numbers import prepare_numbers
from tenfold.proto.gen.items_pb2 import ItemOp
from tenfold.proto.gen.txn_pb2 import TxnOp
from tests.client.cli import csv_files

write = csv_files.write

SCHEMA = Schema(describe_new_table(build_create_request("events", "id", "", {})))
ROWS = [{"id": "e1", "name": "Jazz night"}, {"id": "e2", "name": "Rock"}]


def read_values(source):
    return [json.loads(record.value, parse_float=Decimal) for record in source.records()]


def read_items(documents):
    operations = (ItemOp.FromString(TxnOp.FromString(record.value).body) for record in documents.records())
    return [
        {name: decode_value(value) for name, value in json.loads(operation.document).items()}
        for operation in operations
    ]


def read_with_every_loader(path):
    sources = RecordFile(path, "p", "csv", "id"), Documents(path), Documents(path, id_field="id")
    return [*map(read_values, sources), read_items(ItemDocuments(path, SCHEMA))]


@pytest.mark.parametrize(
    "text",
    [
        'id, name\ne1, Jazz night \ne2 , "Rock" \n',
        "id,name,,\ne1,Jazz night,,\ne2,Rock\n",
        "id,name\ne1,Jazz night,\ne2,Rock,\n",
        "sep=;\nid;name\ne1;Jazz night\ne2;Rock\n",
        '\ufeff"sep=:"\r\nid:name\r\ne1:Jazz night\r\ne2:Rock',
        "id|name\ne1|Jazz night\ne2|Rock\n",
        "Spring events,\nid,name\ne1,Jazz night\ne2,Rock\n",
        "Events, spring 2026\n\nid;name\ne1;Jazz night\ne2;Rock\n",
        "# exported by Ann, Bob, Eve\nid,name\ne1,Jazz night\ne2,Rock\n",
        "id,name\ne1,Jazz night\n\ufeffid,name\ne2,Rock\n",
    ],
)
def test_every_loader_reads_the_same_rows(write, text):
    for content in (text, gzip.compress(text.encode())):
        assert read_with_every_loader(write(content)) == [ROWS] * 4


def test_quoted_spaces_are_data(write):
    path = write('id,code\n"a","    return x "\n"a "," "\n')
    assert read_with_every_loader(path) == [[{"id": "a", "code": "    return x "}, {"id": "a ", "code": " "}]] * 4


def test_a_skipped_title_and_an_unnamed_column_are_reported(write, capsys):
    assert read_values(Documents(write("Events\n,id,name\n0,e1,Jazz\n"))) == [
        {"column_1": "0", "id": "e1", "name": "Jazz"}
    ]
    notes = capsys.readouterr().err
    assert "skipped the title in line 1: 'Events'" in notes and "called it column_1" in notes


@pytest.mark.parametrize(
    ("content", "key", "message"),
    [
        ("a,b\nx,y,z\nu,v,w\n", "", "line 2: 3 fields, but the header has 2"),
        ("a,b\nid,y\nu,v\n", "id", "line 1: no column 'id'"),
        ("\n\nid,a,a\n", "id", "line 3: the header has the column 'a' twice"),
        ("id,a\n,1\n", "id", "line 2: the key column 'id' is empty"),
        ('id,a\n1,"x\n2,y\n', "id", "line 2: .* never closed"),
        ('id,a\n1,"x"y\n', "id", "line 2: text follows a closing quote"),
        ("```csv\nid,a\n1,2\n```\n", "id", "line 1: remove the code fence"),
        (b"PK\x03\x04\x14\x00", "", "line 1: .*xlsx"),
        (bz2.compress(b"id\n1\n"), "id", "line 1: .*bzip2"),
    ],
)
def test_a_malformed_table_is_refused_with_its_line(write, content, key, message):
    with pytest.raises(BadLine, match=message):
        read_values(RecordFile(write(content), "p", "csv", key) if key else Documents(write(content)))


@pytest.mark.parametrize(
    ("delimiter", "cells", "expected"),
    [
        (",", "30 29.50 -1 1e-05 1.250", "30 29.5 -1 0.00001 1.25"),
        (",", "1,250.00 9", "1250 9"),
        (";", "1.250,5 29,50", "1250.5 29.5"),
        (";", "1\u00a0250,5 \u22129", "1250.5 -9"),
        (",", "007 12", "text"),
        (",", "12e45 13e22", "text"),
        (",", "1 N/A 2", "warning"),
        (",", "1,250 100,200", "warning"),
        (",", "1,2 3,4", "warning"),
        (";", "1.250 9", "warning"),
        (",", f"1 {2**63}", "warning"),
    ],
)
async def test_a_column_is_numeric_if_all_its_values_are_unambiguous_numbers(write, delimiter, cells, expected):
    path = write(f"id{delimiter}n\n" + "".join(f'x{delimiter}"{cell}"\n' for cell in cells.split(" ")))
    notations, _, warnings = await find_number_columns(path, "id", ())
    column = [document["n"] for document in read_values(Documents(path, numbers=notations))]
    assert column == (cells.split(" ") if expected.isalpha() else [*map(Decimal, expected.split())])
    assert bool(warnings) == (expected == "warning")


async def test_the_other_columns_decide_an_ambiguous_one(write):
    path = write("price;sold\n29,50;1.200\n")
    numbers = (await find_number_columns(path, "", ())).notations
    assert read_values(Documents(path, numbers=numbers)) == [{"price": Decimal("29.5"), "sold": 1200}]


async def test_items_keep_text_unless_numbers_are_inferred(write, capsys):
    documents = ItemDocuments(write("id\tprice\tzip\n7\t29.50\t01067\n", "export.txt"), SCHEMA)
    await documents.find_numbers(infer=False)
    assert read_items(documents) == [{"id": "7", "price": "29.50", "zip": "01067"}]
    assert "--infer-numbers stores numbers: price\n" in capsys.readouterr().err
    await documents.find_numbers(infer=True)
    assert read_items(documents) == [{"id": "7", "price": Decimal("29.5"), "zip": "01067"}]


@pytest.mark.parametrize(
    ("name", "text", "mapping", "mapped", "warning"),
    [
        ("a.csv", "n,price\n1,30\n2,29.5\n", {}, ["price:double"], ""),
        ("a", '{"n": 1, "a": [{"p": 30}]}\n{"a": {"p": 29.5}}', {}, ["a.p:double"], ""),
        ("a", '{"p": "n/a"}\n{"p": 29.5}', {}, [], "both numbers and other values"),
        ("a.csv", "price\n29.5\n", {"dynamic": "strict"}, [], ""),
        ("a.csv", "price\n29.5\n", {"properties": {"price": {"type": "long"}}}, [], "ignore its fractions"),
        ("a.csv", "price\n29.5\n", {"properties": {"price": {"type": "text"}}}, [], "do not compare as numbers"),
    ],
)
async def test_new_fields_with_fractions_are_mapped_before_a_load(write, capsys, name, text, mapping, mapped, warning):
    created = []

    async def request(method, path, body, read, deadline_s):
        return read(200, {"events": {"mappings": mapping}})

    async def create(index, fields, deadline_s):
        created.extend(fields)

    search = SimpleNamespace(web=SimpleNamespace(request=request), create=create)
    await prepare_numbers(search, "events", Documents(write(text, name)), 1)
    notes = capsys.readouterr().err
    assert created == mapped and warning in notes and ("warning" in notes) == bool(warning)


async def test_derived_ids_are_distinct_and_do_not_depend_on_inference(write):
    assert len({record.key for record in Documents(write('[{"a": 1}, {"a": 1}]', "a.json")).records()}) == 2
    path = write("price\n29.50\n")
    numbers = (await find_number_columns(path, "", ())).notations
    assert next(Documents(path, numbers=numbers).records()).key == next(Documents(path).records()).key


@pytest.mark.parametrize(("name", "first"), [("a.jsonl", "Events"), ("a", "// exported"), ("a.txt", "```json")])
def test_json_after_a_stray_line_is_not_indexed_as_plain_text(write, name, first):
    with pytest.raises(BadLine, match="line 1: not JSON"):
        read_values(Documents(write(f'{first}\n{{"id": 1}}\n', name)))
