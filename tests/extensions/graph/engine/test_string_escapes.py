"""Unicode escape sequences in string literals."""

import msgspec
import pytest

from tenfold.extensions.graph.engine.cypher.execution import execute
from tenfold.extensions.graph.engine.errors import GraphError, Status
from tenfold.extensions.graph.engine.graph_copy import GraphCopy


def run(query):
    copy = GraphCopy()
    copy.begin({})
    return list(map(msgspec.msgpack.decode, execute(copy, query, {}).rows))


@pytest.mark.parametrize("quote", ["'", '"'])
@pytest.mark.parametrize(
    ("literal", "text"),
    [
        (r"caf\u00e9", "café"),
        (r"\uD83D\uDE00\U0001F600", "😀😀"),
        (r"\\u0041\\U", r"\u0041\U"),
        (r"\\\u0041", r"\A"),
        (r"\u005cu0041\u005cu0000\u005cn\u005c", r"\u0041\u0000\n" + "\\"),
        (r"a\u0027 + \u0022b", "a' + \"b"),
        (r"a\u000ab", "a\nb"),
        (r"\u0074rue", "true"),
        (r"\u0000\U0010FFFF", "\0\U0010ffff"),
    ],
)
def test_an_escape_is_decoded_once_and_stays_text(literal, text, quote):
    string = quote + literal + quote
    assert run(f"RETURN {string}, size({string})") == [[text, len(text)]]
    assert run(f"CREATE (n {{s: {string}}}) RETURN n.s") == [[text]]


@pytest.mark.parametrize("literal", [r"\u00", r"\uzzzz", r"\U0041", r"\uD83D", r"\uDE00\uD83D", r"\U00110000"])
def test_a_malformed_escape_is_a_syntax_error(literal):
    with pytest.raises(GraphError) as error:
        run(f"RETURN '{literal}'")
    assert error.value.status is Status.SYNTAX_ERROR
