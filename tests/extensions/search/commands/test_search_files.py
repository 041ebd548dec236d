"""The files of `search load`: every format yields the same documents with the same IDs."""

import gzip
import json

import pytest

from tenfold.client.cli.loading.errors import BadLine
from tenfold.extensions.search.commands.documents import Documents

ROWS = [{"id": "7", "text": "über, all"}, {"id": "8", "text": "two"}]
JSON = [json.dumps(row, ensure_ascii=False) for row in ROWS]


@pytest.fixture
def read(tmp_path):
    def read_documents(content, name="file", file_format="", field=""):
        (tmp_path / name).write_bytes(content)
        return [
            (record.key.decode(), json.loads(record.value))
            for record in Documents(tmp_path / name, file_format, field).records()
        ]

    return read_documents


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a", "\n".join(JSON)),
        ("a", "\r\n\r\n".join([*JSON, ""])),
        ("a", json.dumps(ROWS, indent=2)),
        ("a", f" [{','.join(JSON)}]\n"),
        ("a.csv", 'id,text\n7,"über, all"\n,\n8,two\n'),
        ("a.CSV", "\n id ; text ;\n7;über, all;\n;;\n8;two;"),
        ("a.tsv", "id\ttext\n7\tüber, all\n8\ttwo\n"),
    ],
)
def test_every_format_yields_the_same_documents(read, name, text):
    for content in text.encode(), text.encode("utf-8-sig"), text.encode("utf-16"), gzip.compress(text.encode()):
        assert read(content, name, field="id") == [("7", ROWS[0]), ("8", ROWS[1])]
        ids = {id for id, _ in read(content, name)}
        assert len(ids) == 2 and ids == {id for id, _ in read(content, name)}


def test_plain_text_yields_one_document_per_line(read):
    lines = read(b"[12:00] same\r\n\n[12:00] same\n{odd")
    assert [document["text"] for _, document in lines] == ["[12:00] same", "[12:00] same", "{odd"]
    assert len(dict(lines)) == 3, "equal lines are different documents"
    assert read(b"") == []


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b'{"id": 1}\n{"id": 2', "line 2: not JSON"),
        (b'{"id": 1}\n5', "line 2: '5' is not a JSON object"),
        (b'{"id": 1}\n{"x": 2}', "line 2: 'id' is missing"),
        (b'{"id": 1}\n{"id": "\xfc"}', "line 2: not UTF-8"),
        (b'{"id": 1}\n{"id": "\\ud800"}', "line 2: not UTF-8"),
        (gzip.compress(b'{"id": 1}', mtime=0)[:-9], "line 1: the compressed file is damaged"),
    ],
)
def test_an_invalid_document_is_reported_with_its_line(read, content, message):
    with pytest.raises(BadLine, match=message):
        read(content, field="id")
