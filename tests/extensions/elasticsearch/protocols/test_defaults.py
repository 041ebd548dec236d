"""An option at its default value asks for the same as leaving it out. Any other value is honoured or refused by name.

tests/languages/elasticsearch/test_specification.py takes the options from Elasticsearch's specification instead.
"""

import re

import pytest

from tenfold.extensions.elasticsearch.protocols.elasticsearch import parameter_defaults
from tenfold.extensions.search.engine.defaults import is_default, spellings
from tests.extensions.elasticsearch.protocols.option_places import PLACES, prepared_world, send

VARYING = re.compile(r'"(took|_version|_seq_no|id|pit_id|creation_time)":[^,}]+')


@pytest.mark.long
async def test_a_default_changes_no_response_and_another_value_is_refused_by_name(tmp_path):
    world = await prepared_world(tmp_path)
    assert {f"{operation} URL" for operation in parameter_defaults.PARAMETERS} <= PLACES.keys()
    assert {f"{operation} body" for operation in parameter_defaults.BODIES} <= PLACES.keys()
    for title, place in PLACES.items():
        status, plain = await send(world, place, {})
        assert status != 400 or "already exists" in plain, (title, plain)
        for name, default in place.defaults.items():
            for value in spellings(default):
                same_status, same = await send(world, place, {name: value})
                assert (same_status, VARYING.sub("", same)) == (status, VARYING.sub("", plain)), (title, name, same)
            refused_status, refusal = await send(world, place, {name: "other"})
            assert refused_status == 400 and (not refusal or f"[{name}]" in refusal), (title, name, refusal)


@pytest.mark.parametrize(
    ("default", "same", "different"),
    [
        (False, ["false"], [True, "true", 0, "", None, []]),
        (True, ["true"], [False, 1, ""]),
        (0, ["0", 0.0], [False, 1, "", None, "nan", 10**400]),
        ("strict", ["STRICT"], ["coerce", ["strict"]]),
        ([], [], [[None], {}, "", False]),
        ({"enabled": True}, [{"enabled": "true"}], [{"enabled": False}, {"enabled": True, "excludes": ["a"]}, True]),
    ],
)
def test_a_default_may_be_a_string_but_not_a_similar_value(default, same, different):
    accepted = [value for value in [default, *same, *different] if is_default({"option": default}, "option", value)]
    assert accepted == [default, *same]


async def test_the_defaults_of_options_that_depend_on_others(tmp_path):
    world = await prepared_world(tmp_path)
    assert (await world("GET", "/i/_count", lenient="false", default_operator="OR"))[1]["count"] == 1
    assert (await world("GET", "/i/_count", lenient="true"))[0] == 400
    assert (await world("PUT", "/w/_doc/1", {}, version_type="internal"))[0] == 200
    assert (await world("PUT", "/w/_doc/1", {}, version_type="internal", version="2"))[0] == 400


async def test_the_default_flags_of_a_simple_query_string_may_be_a_bit_mask(tmp_path):
    world = await prepared_world(tmp_path)
    for flags, status in (-1, 200), ("ALL", 200), (3, 400):
        query = {"simple_query_string": {"query": "a", "flags": flags}}
        assert (await world("POST", "/i/_search", {"query": query}))[0] == status
