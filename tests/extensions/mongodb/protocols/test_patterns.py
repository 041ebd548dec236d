"""A regular expression is compiled and run in bounded time, whatever it is. The differential test has its results."""

import pytest
from bson import Regex

from tenfold.extensions.mongodb.engine.language import backtracking
from tenfold.extensions.mongodb.engine.language.errors import MongoError
from tenfold.extensions.mongodb.engine.language.patterns import compile_regex


@pytest.fixture(autouse=True)
def short_limit(monkeypatch):
    monkeypatch.setattr(backtracking, "SEARCH_CPU_S_MAX", 0.02)


@pytest.mark.parametrize(
    ("pattern", "text"), [("(?=a)(a|aa)+$", "a" * 99 + "b"), ("(?=.*x)", "a" * 500_000), ("((?1))", "a")], ids=range(3)
)
def test_a_search_that_backtracks_for_too_long_is_stopped(pattern, text):
    with pytest.raises(MongoError, match="backtracks for more than"):
        compile_regex(Regex(pattern))(text)


def test_a_pattern_that_needs_no_backtracking_takes_linear_time():
    contains_match = compile_regex(Regex("^(a|aa)+$"))
    assert [contains_match("a" * 1000 + end) for end in ("b", "b\n", "\n", "\n\n")] == [False, False, True, False]


@pytest.mark.parametrize(
    ("pattern", "named"),
    [
        ("(?=((a{999}){999}){999})", "expand to more than"),
        ("(?=a)" + "b" * 8000, "at most 8000 characters"),
        ("(?=" * 1500 + ")" * 1500, "nested too deeply"),
        ("(*ACCEPT)", r"\(\*ACCEPT"),
        ("(?U)(?=a+)", r"\(\?U"),
    ],
    ids=range(5),
)
def test_a_pattern_is_refused_with_its_reason(pattern, named):
    with pytest.raises(MongoError, match=named):
        compile_regex(Regex(pattern))
