"""The files of `kv load`: records keep their exact bytes, and an invalid record is reported with its line."""

import json
import re

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tenfold.client.cli.commands.kv.records import RecordFile, choose_format
from tenfold.client.cli.loading.errors import BadLine
from tenfold.client.cli.values import bytes_field
from tenfold.cluster.limits import DEFAULT
from tests.node.replication.state_machine.shard_world import tiny

SMALL = tiny(value_bytes_max=6000, key_bytes_max=16)


@pytest.fixture
def read(tmp_path):
    """Return the records of a file with this content, and the error message if reading stopped early."""

    def read_records(content, file_format, key=None, limits=SMALL):
        (tmp_path / "file").write_bytes(content)
        source = RecordFile(tmp_path / "file", "p", file_format, key)
        records = []
        try:
            for record in source.records(limits):
                records.append(record)
        except BadLine as error:
            return records, str(error)
        return records, ""

    return read_records


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.lists(st.sampled_from(b"ab \t\r\0\xff"), max_size=6).map(bytes)), st.booleans())
def test_a_line_file_is_read_byte_for_byte(read, lines, has_final_newline):
    """Duplicates, empty lines, carriage returns and a missing final line feed."""
    content = b"\n".join(lines) + (b"\n" if has_final_newline and lines else b"")
    expected = lines if has_final_newline or not lines or lines[-1] else lines[:-1]
    records, error = read(content, "lines")
    assert not error and [(record.key, record.value) for record in records] == [
        (b"p/%012d" % number, line) for number, line in enumerate(expected, 1)
    ]
    assert not records or records[-1].end == len(content)


RAW = json.dumps({**bytes_field("key", b"k"), **bytes_field("value", b"\xff\0")}).encode()
LONG = b'{"id": 7, "n": %s}' % (b"9" * 5000)


@pytest.mark.parametrize(
    ("file_format", "key", "content", "expected"),
    [
        ("jsonl", "id", b'{"id": 7, "x":  "y"}\r\n', [(b"p/7", b'{"id": 7, "x":  "y"}')]),
        ("jsonl", None, RAW, [(b"p/k", b"\xff\0")]),
        ("jsonl", "id", LONG, [(b"p/7", LONG)]),  # Python itself turns no more than 4300 digits into a number
        (
            "csv",
            "id",
            b"id,text\n1,%s\n" % (b"x" * 500_000),
            [(b"p/1", b'{"id": "1", "text": "%s"}' % (b"x" * 500_000))],
        ),
        (
            "csv",
            "id",
            '\ufeffid,name\r\n1,"two\nlines"\n2,"é, ""x"""\n\n'.encode(),
            [(b"p/1", rb'{"id": "1", "name": "two\nlines"}'), (b"p/2", r'{"id": "2", "name": "é, \"x\""}'.encode())],
        ),
    ],
)
def test_a_line_or_row_becomes_a_record(read, file_format, key, content, expected):
    records, error = read(content, file_format, key, DEFAULT)
    assert not error and [(record.key, record.value) for record in records] == expected


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_every_encoding_and_line_ending_is_read(read, encoding, end):
    """With empty rows, as spreadsheets and people leave them, and separators of other countries."""
    csv = ["id,n", "1,é", ",", " ", "2,ü", ","]
    rows_by_format = {delimiter: [row.replace(",", delimiter) for row in csv] for delimiter in (",", ";", "\t")}
    rows_by_format["jsonl"] = ['{"id": "1", "n": "é"}', "", " ", '{"id": "2", "n": "ü"}', ""]
    for file_format, rows in rows_by_format.items():
        records, error = read(end.join(rows).encode(encoding), "jsonl" if file_format == "jsonl" else "csv", "id")
        expected = [(b"p/1", '{"id": "1", "n": "é"}'.encode()), (b"p/2", '{"id": "2", "n": "ü"}'.encode())]
        assert not error and [(record.key, record.value) for record in records] == expected, file_format


@pytest.mark.parametrize(
    ("file_format", "key", "content", "message"),
    [
        ("lines", None, b"a\n" + b"x" * 6000 + b"\n" + b"y" * 6001 + b"\nb\n", "line 3: .*6000 bytes"),
        ("jsonl", "id", b'{"id": 1}\nnonsense\n', "line 2: .*not JSON"),
        ("jsonl", "id", b'{"id": 1}\n[1]\n', "line 2: .*not a JSON object"),
        ("jsonl", "id", b'{"id": 1}\n\n{"no": 1}\n', "line 3: .*'id' is missing"),
        ("jsonl", "id", b'{"id": true}\n', "line 1: .*'id' is missing"),
        ("jsonl", "id", b'{"id": "\\ud800"}\n', "line 1: .*not valid text"),
        ("jsonl", "id", b'{"id": ""}\n', "$"),
        ("jsonl", None, b'{"key": "k"}\n', "line 1: .*'value' is missing"),
        ("jsonl", None, b'{"key": "k", "value_base64": "?"}\n', "line 1: .*value_base64 is not base64"),
        ("jsonl", None, b'{"key": "k", "value_base64": 1234}\n', "line 1: .*value_base64 is not base64"),
        ("jsonl", "id", b'{"id": "%s"}\n' % (b"x" * 20), "line 1: key: 22 bytes, must be 1 to 16"),
        ("jsonl", "id", b'{"id": %s}\n' % (b"9" * 5000), "line 1: key: 5002 bytes, must be 1 to 16"),
        ("jsonl", "id", b'{"id": 1}\n\xff\n', "line 2: .*not UTF-8, UTF-16 or UTF-32; save the file as UTF-8"),
        ("jsonl", "id", '{"id": 1}\n\ud800\n'.encode("utf-16", "surrogatepass"), "line 2: .*not UTF-8, UTF-16"),
        ("jsonl", None, b'{"items": [\n{"key": "k", "value": "v"},\n', "line 2: .*the dump is truncated"),
        ("csv", "id", b"", "line 1: .*header is missing"),
        ("csv", "id", b"a,b\n", "line 1: .*no column 'id'"),
        ("csv", "id", b"id,id\n", "line 1: .*twice"),
        ("csv", "id", b"id,n\n1,2\n3\n", "line 3: .*1 fields"),
        ("csv", "id", b"id,n\n1,\xff\n", "line 2: .*not UTF-8"),
        ("csv", "id", b'id,n\n1,"open\n', "line 2: .*unexpected end"),
    ],
)
def test_an_invalid_record_is_reported_with_its_line(read, file_format, key, content, message):
    assert re.match(message, read(content, file_format, key)[1])


@pytest.mark.parametrize("content", [b"ID,Name\n7,ann\n", b"Users\nID;Name\n7;ann\n"])
def test_the_key_column_may_have_another_letter_case(read, content):
    [record], _ = read(content, "csv", "id")
    assert (record.key, json.loads(record.value)) == (b"p/7", {"ID": "7", "Name": "ann"})


def test_an_exact_key_column_wins_and_an_ambiguous_one_is_refused(read):
    assert read(b"ID,id\n1,2\n", "csv", "id")[0][0].key == b"p/2"
    assert "no column 'id'" in read(b"ID,Id\n1,2\n", "csv", "id")[1]


def test_a_table_is_read_as_one_with_a_key_and_gets_a_hint_without(tmp_path, capsys):
    assert choose_format(tmp_path / "Users.CSV.gz", "lines", "id") == "csv"
    assert choose_format(tmp_path / "users.csv", "lines", None) == "lines"
    assert capsys.readouterr().err.count("--key COLUMN") == 1


@pytest.mark.parametrize("ttl", ["0", "-1", '"60"', "true", "NaN", "1e999"])
def test_an_invalid_ttl_is_reported_with_its_line(tmp_path, ttl):
    path = tmp_path / "file"
    path.write_text("".join(f'{{"key": "k", "value": "v", "ttl": {ttl}}}\n' for ttl in ("null", 60, 0.001, ttl)))
    records = RecordFile(path, "", "jsonl", None).records()
    assert [next(records).ttl_ms for _ in range(3)] == [None, 60_000, 1]
    with pytest.raises(BadLine, match="line 4: ttl: must be"):
        next(records)
