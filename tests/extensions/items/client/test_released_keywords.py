"""The keywords that the client of items had in earlier releases keep working."""

import pytest

from tenfold.extensions.items import client as items


def test_an_old_keyword_has_the_effect_of_its_successor():
    target, values = (items.CHECK, "table", b"key"), {":a": {"N": "1"}}
    expected = items.op(*target, placeholders=values, return_old_on_failure=True)
    assert items.op(*target, given=values, told=True) == expected != items.op(*target)
    with pytest.raises(TypeError, match="pass only `placeholders`"):
        items.op(*target, given=values, placeholders=values)
