"""Tenfold installed from its wheel.

It does not shadow a user's modules, and the cluster directory of 0.1.0 (`release_0_1_0`) opens.
"""

import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.process.command import LIMIT_S
from tests.process.installation import installed, run
from tests.tidy import tree
from tests.tidy.blocks import runnable

__all__ = ["installed"]

OLD = Path(__file__).with_name("release_0_1_0")
OLD_VERSION = (0, 1, 0)
USER_MODULES = ("client", "cluster", "node", "proto", "chaos")
PAGES = ("python-client", "keys", "locks", "queues", "items")
"""Pages of the manual whose Python blocks need only a running cluster."""
OLD_KEYS = {
    **{b"plain/%d" % number: b"value %d" % number for number in range(8)},
    b"\x00\xff": bytes(range(256)),
    b"text": "grüße".encode(),
    b"empty": b"",
    b"rewritten": b"second",
    b"count": b"42",
    b"batch/a": b"1",
    b"batch/b": b"2",
    b"batch/n": b"7",
    b"fenced": b"by the holder",
    b"day": b"stays",
}
"""The keys in the old directory. It also had `deleted`, which was deleted, and `brief`, with a TTL of two seconds."""


@pytest.fixture(scope="module")
def users_folder(tmp_path_factory, installed):
    """Start the old cluster from a folder in which a user's modules have the same names as Tenfold's packages."""
    folder = tmp_path_factory.mktemp("user")
    for name in USER_MODULES:
        (folder / f"{name}.py").write_text("OWNER = 'user'\n")
    shutil.unpack_archive(OLD / "directory.tar.gz", folder / ".tenfold")
    try:
        run(["tenfold", "up"], folder, installed)
        yield folder
    finally:
        run(["tenfold", "down", "--purge"], folder, installed)


def test_the_wheel_is_typed_has_the_manual_and_needs_no_extra_for_search(installed, tmp_path):
    program = """
from importlib import metadata, resources
assert (resources.files("tenfold") / "py.typed").is_file() and "site-packages" in str(resources.files("tenfold"))
assert any(line.startswith("tantivy") and "extra" not in line for line in metadata.requires("tenfold"))
"""
    run(["python", "-c", program], tmp_path, installed)
    assert run(["tenfold", "docs", "internals/raft"], tmp_path, installed) == tree.read("docs/internals/raft.md")
    assert run(["tenfold", "docs", "changelog"], tmp_path, installed) == tree.read("CHANGELOG.md")
    assert "locks" in run(["tenfold", "docs", "--search", "fencing token"], tmp_path, installed)


@pytest.mark.extended
def test_a_type_checker_finds_the_public_modules_of_the_extensions_clients(installed, tmp_path):
    (tmp_path / "program.py").write_text("""
from tenfold import Client
from tenfold.client import search
from tenfold.client.edge.bans import Ban
from tenfold.client.items import Table

def use(client: Client, ban: Ban, hit: search.Hit) -> Table:
    reveal_type(hit.id)
    return client.transaction().table("orders")
""")
    mypy = [sys.executable, "-m", "mypy", "--strict", "--python-executable", installed / "python", "program.py"]
    assert re.search('Revealed type is "(builtins.)?str"', run(mypy, tmp_path))


def test_an_old_directory_keeps_its_keys_and_locks(users_folder, installed):
    program = f"""
import asyncio
import client, cluster, node, proto
from tenfold import Client
async def main():
    async with Client.from_directory() as store:
        async with asyncio.timeout({LIMIT_S}):
            while await store.kv.get("brief"):
                await asyncio.sleep(0.05)
        stored = {{item.key: item.value async for item in store.kv.scan()}}
        assert stored == {OLD_KEYS!r}, stored
        (holder,) = (await store.lock.check("held")).holders
        assert (holder.owner, holder.token) == ("nightly", 15) and holder.remaining_ms > 0, holder
        await store.kv.put("fenced", "again", if_fence=("held", 15))
        assert await store.lock.force_release("held")
asyncio.run(main())
assert {{module.OWNER for module in (client, cluster, node, proto)}} == {{"user"}}
"""
    run(["python", "-c", program], users_folder, installed)


def test_commands_and_the_manuals_programs_work_beside_a_users_modules(users_folder, installed):
    name, version = run(["tenfold", "--version"], users_folder, installed).split()
    newer = tuple(map(int, version.split(".")[:3])) > OLD_VERSION
    assert name == "tenfold" and newer, "pip does not replace an installed package of the same version"
    run(["tenfold", "kv", "put", "greeting", "hello"], users_folder, installed)
    assert run(["python", "-m", "tenfold", "kv", "get", "greeting"], users_folder, installed) == "hello\n"
    for page in PAGES:
        programs = [block.code for block in runnable()[f"docs/services/{page}.md"] if block.language == "python"]
        assert programs, page
        for program in programs:
            (users_folder / "program.py").write_text(program)
            run(["python", "program.py"], users_folder, installed)
