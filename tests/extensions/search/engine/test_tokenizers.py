"""The regular expressions of the `pattern` tokenizer."""

import pytest

from tenfold.extensions.search.engine.custom_analysis.tokenizers import build_tokenizer
from tenfold.extensions.search.engine.errors import ElasticsearchError


def split(pattern, text):
    return [token.text for token in build_tokenizer("pattern", {"pattern": pattern})(text)]


@pytest.mark.parametrize("pattern", ["x*", ",|$", r"^\s*|,", r"\B|,", r"^\B|,", r"\B$|,", r"(?m)^$|,"])
def test_a_pattern_that_can_match_an_empty_text_is_refused(pattern):
    with pytest.raises(ElasticsearchError, match="empty text"):
        split(pattern, "a,b")


def test_an_anchored_pattern_that_needs_a_character_is_accepted():
    assert split(r"^\s+|,|\s+$", " a,b c ") == ["a", "b c"]


@pytest.mark.parametrize("pattern", [r"\s+", r"[\s,]+", r"[^\S]+"])
def test_whitespace_classes_cover_only_ascii(pattern):
    assert split(pattern, "a\xa0b \t\v\f\r\nc\u2003d") == ["a\xa0b", "c\u2003d"]
