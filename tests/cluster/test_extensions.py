"""Finding the parts of services, in a source tree of the test's own."""

import json
import runpy
import shutil
from types import SimpleNamespace

import pytest

from tenfold.cluster import extensions


@pytest.fixture
def finder(tmp_path):
    """A copy of the module, whose root is `tmp_path` and whose caches are empty."""
    (tmp_path / "cluster").mkdir()
    return SimpleNamespace(**runpy.run_path(shutil.copy(extensions.__file__, tmp_path / "cluster"), run_name=__name__))


@pytest.fixture
def add(tmp_path):
    def add_files(*names, text=""):
        for name in names:
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)

    return add_files


def manifest(**fields):
    return json.dumps({"summary": "An example."} | fields)


def test_parts_are_sorted_by_name_across_the_core_and_the_extensions(finder, add):
    add("node/engines/queue/store.py", "node/engines/blob/store.py", "node/engines/kv/machine.py")
    add("extensions/items/engine/store.py", "extensions/sns/engine/store.py")
    add("extensions/items/extension.json", text=manifest())
    add("extensions/sns/extension.json", text=manifest(engine="fanout"))
    assert list(finder.folders(finder.Part.ENGINE)) == ["blob", "fanout", "items", "kv", "queue"]
    assert list(finder.modules(finder.Part.ENGINE, "store").items()) == [
        ("blob", "tenfold.node.engines.blob.store"),
        ("fanout", "tenfold.extensions.sns.engine.store"),
        ("items", "tenfold.extensions.items.engine.store"),
        ("queue", "tenfold.node.engines.queue.store"),
    ]


def test_a_part_has_the_name_that_its_manifest_or_its_folder_gives_it(finder, add):
    add(*(f"extensions/pg/{part}/a.py" for part in ("engine", "client", "commands", "protocols/one", "protocols/two")))
    add("extensions/pg/extension.json", text=manifest(engine="rows", command_group="sql"))
    names = {part.name: list(finder.folders(part)) for part in finder.Part}
    assert names == {"ENGINE": ["rows"], "PROTOCOL": ["one", "two"], "CLIENT": ["rows"], "COMMANDS": ["sql"]}
    assert finder.owner(finder.Part.ENGINE, "tenfold.extensions.pg.engine.deep.module") == "rows"
    assert finder.owner(finder.Part.ENGINE, "tenfold.extensions.pg.engines") == ""


def test_the_core_needs_no_folder_of_extensions(finder, add):
    add("node/engines/kv/machine.py")
    assert (finder.manifests(), list(finder.folders(finder.Part.ENGINE))) == ({}, ["kv"])


@pytest.mark.parametrize("other", ["node/protocols/redis", "extensions/b/protocols/redis"])
def test_two_parts_with_one_name_are_refused_with_both_folders(finder, add, other):
    add("extensions/a/protocols/redis/endpoint.py", f"{other}/endpoint.py")
    add("extensions/a/extension.json", "extensions/b/extension.json", text=manifest())
    with pytest.raises(ValueError, match="both define 'redis'") as refusal:
        finder.folders(finder.Part.PROTOCOL)
    assert "extensions/a/protocols/redis" in str(refusal.value) and other in str(refusal.value)


@pytest.mark.parametrize("text", ["", "[]", "{}", manifest(require=["aws"]), manifest(name="other")])
def test_an_invalid_manifest_is_refused_with_its_path_and_the_valid_fields(finder, add, text):
    add("extensions/a/extension.json", text=text)
    with pytest.raises(ValueError, match=r"extensions/a/extension\.json is invalid: .* fields summary, requires"):
        finder.manifests()


def test_the_bytecode_that_git_leaves_behind_is_no_part_and_no_extension(finder, add):
    add("node/engines/items/__pycache__/store.pyc", "node/engines/gone/__pycache__/store.pyc")
    add("extensions/deleted/engine/__pycache__/store.pyc", "extensions/items/engine/store.py")
    add("extensions/items/extension.json", text=manifest())
    assert list(finder.manifests()) == list(finder.folders(finder.Part.ENGINE)) == ["items"]
    assert finder.package(finder.Part.ENGINE, "items") == "tenfold.extensions.items.engine"
