"""SELECT JSON, INSERT JSON, toJson and fromJson, following the CQL reference."""

import pytest
from cassandra import ConsistencyLevel, protocol

from tenfold.extensions.cassandra.protocols.cassandra.errors import ErrorCode

LITERALS_AND_JSON = {
    "text": ("'a\"é'", '"a\\"é"'),
    "varint": ("100000000000000000001", "100000000000000000001"),
    "decimal": ("0.10000000000000000000010", "0.10000000000000000000010"),
    "float": ("0.1", "0.1"),
    "boolean": ("true", "true"),
    "blob": ("0x00ff", '"0x00ff"'),
    "date": ("'1969-12-31'", '"1969-12-31"'),
    "time": ("'01:02:03.5'", '"01:02:03.500000000"'),
    "timestamp": ("'2024-03-01 12:00:00.25+0100'", '"2024-03-01 11:00:00.250Z"'),
    "duration": ("-14mo1w90m", '"-1y2mo7d1h30m"'),
    "uuid": ("ffffffff-0000-1000-8000-000000000000", '"ffffffff-0000-1000-8000-000000000000"'),
    "tuple<int, inet>": ("(null, '10.0.0.1')", '[null, "10.0.0.1"]'),
    "map<frozen<set<int>>, frozen<list<text>>>": ("{{2, 1}: ['a']}", '{"[1, 2]": ["a"]}'),
}
TABLE = 'CREATE TABLE t (p int PRIMARY KEY, "Name" text, l list<int>)'


async def test_json_means_the_same_as_the_literal_of_each_type(node):
    for number, (cql_type, (literal, text)) in enumerate(LITERALS_AND_JSON.items()):
        rows = await node.run(
            f"CREATE TABLE t{number} (p int, c int, v {cql_type}, PRIMARY KEY (p, c))",
            f"INSERT INTO t{number} (p, c, v) VALUES (1, 1, {literal})",
            f"INSERT INTO t{number} (p, c, v) VALUES (1, 2, fromJson('{text}'))",
            f"""INSERT INTO t{number} JSON '{{"p": 1, "C": "3", "v": {text}}}'""",
            f"SELECT v, toJson(v) FROM t{number}",
        )
        assert rows == [(rows[0][0], text)] * 3, cql_type


async def test_an_omitted_column_is_deleted_unless_it_defaults_to_unset(node):
    await node.run(TABLE, """INSERT INTO t JSON '{"p": 1, "\\"Name\\"": "a"}'""")
    prepared = await node.send(protocol.PrepareMessage("INSERT INTO t JSON ? DEFAULT UNSET"))
    await node.send(protocol.ExecuteMessage(prepared.query_id, [b'{"p": 1, "l": [2]}'], ConsistencyLevel.ONE))
    assert await node.run("SELECT JSON * FROM t") == [('{"p": 1, "\\"Name\\"": "a", "l": [2]}',)]
    assert await node.run("""INSERT INTO t JSON '{"p": 1}' DEFAULT NULL""", "SELECT * FROM t") == [(1, None, None)]
    assert await node.run("SELECT JSON count(*) AS n FROM t") == [('{"n": 1}',)]


@pytest.mark.parametrize(
    ("document", "words"),
    [
        ('{"p": 1, "name": "a"}', "column: name"),
        ('{"l": [1]}', "null value in condition for column p"),
        ('{"p": 1.5}', "of type int"),
        ('{"p": 1, "l": [null]}', "null element"),
        ("[1]", "needs an object"),
        ("[" * 100_000, "Could not decode"),
    ],
    ids=lambda value: value[:25],
)
@pytest.mark.usefixtures("without_garbage_collection")
async def test_an_invalid_document_is_refused(node, document, words):
    await node.run(TABLE)
    error = await node.refusal(f"INSERT INTO t JSON '{document}'")
    assert error.code is ErrorCode.INVALID and words in error.message
