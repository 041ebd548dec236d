"""The parser: precedence, layout, errors and the limit of nesting."""

import random

import pytest

from tenfold.extensions.graph.engine.cypher.parser import parse
from tenfold.extensions.graph.engine.errors import GraphError, Status
from tenfold.extensions.graph.engine.graph_copy import GraphCopy
from tenfold.extensions.graph.engine.limits import NESTING_MAX
from tests.extensions.graph.engine.queries import rows

LEVELS = [["OR"], ["XOR"], ["AND"], ["=", "<", ">="], ["IN", "STARTS WITH"], ["+", "-"], ["*", "/", "%"], ["^"]]
"""openCypher's binary operators, from the loosest to the tightest."""
OPERANDS = ["a", "`a b`", "$p", "1", "2.5e3", "'//'", "null", "a . end", "f ( a , 1 )", "a [ 1 .. ]", "{ set : a }"]


def random_expression(rng, depth):
    """Return an expression with only the necessary parentheses, the same with all of them, and its level."""
    if depth == 0 or rng.random() < 0.2:
        operand = rng.choice(OPERANDS)
        return operand, operand, len(LEVELS)
    level = rng.randrange(len(LEVELS))
    symbol = rng.choice(LEVELS[level])
    operands = [random_expression(rng, depth - 1) for _ in range(2)]
    gap = rng.choice([" ", "\n\t", " /* ' ) */ ", " // RETURN\n"])
    minimal = f"{gap}{symbol.lower()}{gap}".join(text if inner > level else f"({text})" for text, _, inner in operands)
    return minimal, f" {symbol} ".join(f"({text})" for _, text, _ in operands), level


def test_parentheses_comments_and_letter_case_do_not_change_the_tree():
    rng = random.Random(1)
    for _ in range(200):
        minimal, explicit, _ = random_expression(rng, 3)
        assert parse(f"return {minimal} as x") == parse(f"RETURN {explicit} AS x;"), minimal


def test_a_syntax_error_names_its_place():
    with pytest.raises(GraphError, match=r"expected '\)', but got 'RETURN' \(line 2, column 3\)"):
        parse("MATCH (a\n  RETURN a")


@pytest.mark.parametrize(
    ("before", "after"),
    [("[", "]"), ("a {k: ", "}"), ("NOT ", ""), ("", ".k"), ("", " IS NULL"), ("CASE WHEN a THEN ", " END")],
)
def test_nesting_is_refused_past_the_limit(before, after):
    parse(f"RETURN {before * NESTING_MAX}a{after * NESTING_MAX}")
    with pytest.raises(GraphError, match=f"{NESTING_MAX} levels") as error:
        parse(f"RETURN {before * (NESTING_MAX + 1)}a{after * (NESTING_MAX + 1)}")
    assert error.value.status is Status.LIMIT_EXCEEDED


def test_long_chains_are_not_nesting():
    query = f"WITH 0{' + 1' * 1100} AS x {'WITH x ' * 1100} WHERE {'false OR ' * 1100} true RETURN x"
    assert rows(GraphCopy(), query) == [[1100]]
