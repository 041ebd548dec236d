"""The modules that start real clusters are scheduled in their groups, wherever they lie."""

from tests.conftest import GROUPS, PROCESS_GROUPS, group_of
from tests.tidy import tree


def test_every_entry_of_the_groups_names_a_file():
    """A moved module would otherwise start its clusters beside those of all groups."""
    assert [end for end in GROUPS if not any(name.endswith(f"/{end}.py") for name in tree.files())] == []


def test_a_module_is_grouped_by_the_end_of_its_path():
    assert group_of("tests/extensions/postgres/protocols/test_proxy.py") == "experiments"
    assert group_of("tests/extensions/edge/protocols/test_proxy.py") is None
    assert group_of("tests/extensions/items/process/test_unlisted.py") in PROCESS_GROUPS
