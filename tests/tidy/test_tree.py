"""The repository has no machine-specific text, no unfinished work, and no broken links or stale tables."""

import re

import pytest

from tenfold.chaos.selftest import history
from tenfold.chaos.selftest.sim import case
from tenfold.cluster.local import cluster_file, layout, master_keys
from tenfold.cluster.security import host_directory
from tenfold.node import config
from tenfold.node.backup import file_format as backup_format
from tenfold.node.engines.cache.durable import layout as redis_layout
from tenfold.node.serve import founding
from tenfold.node.storage import chunks, identity
from tests.tidy import tree

# Written in pieces, or this file would be the first to fail.
UNFINISHED_WORK = re.compile(r"\b(" + "|".join(["TO" + "DO", "FIX" + "ME", "X" + "XX"]) + r")\b")
PACKAGE_INDEX = re.compile(
    "|".join(["py" + r"pi\.org", "pythonhosted" + r"\.org", "index" + "[-_]url", "find" + "-links", "/sim" + "ple/"]),
    re.IGNORECASE,
)
LOCAL_PATH = re.compile(r"(?<![\w.~])/(?:work|root|home)/|\.\./sha" + "red")
CONFLICT_MARKER = re.compile(r"^(?:<{7}|>{7}) ", re.MULTILINE)


def matching_lines(pattern, names):
    return [
        f"{name}:{number}: {line.strip()[:120]}"
        for name in names
        if pattern.search(text := tree.read(name))
        for number, line in enumerate(text.splitlines(), 1)
        if pattern.search(line)
    ]


@pytest.mark.parametrize(
    ("pattern", "examples"),
    [
        (UNFINISHED_WORK, ["# TO" + "DO later"]),
        (PACKAGE_INDEX, ["--index" + "-url https://x"]),
        (LOCAL_PATH, ['open("/home' + '/me/x")', "see ../sha" + "red/x.md"]),
        (CONFLICT_MARKER, ["text\n" + "<" * 7 + " HEAD", ">" * 7 + " main"]),
    ],
    ids=["unfinished work", "a package index", "a local path", "a conflict marker"],
)
def test_no_file_contains(pattern, examples):
    assert all(map(pattern.search, examples)) and not matching_lines(pattern, tree.text_files())


def test_tests_share_code_only_through_helper_modules():
    imports_a_test = re.compile(r"(?:from|import) tests[\w.]*(?:\.| import )test_")
    assert imports_a_test.search("from tests.process." + "test_keys import run")
    assert not matching_lines(imports_a_test, tree.python_files())


def test_make_targets_named_in_documents_exist():
    targets = set(
        re.findall(r"^([a-z][a-z-]*):", tree.read("Makefile") + tree.read("tests/third_party.mk"), re.MULTILINE)
    )
    named = [
        (name, target)
        for name in tree.markdown_files()
        for target in re.findall(r"(?:`|^\s*)make ([a-z][a-z-]*)", tree.read(name), re.MULTILINE)
    ]
    assert named, "the documents name targets"
    assert not [f"{name}: make {target}" for name, target in named if target not in targets]


def test_the_formats_on_disk_are_listed():
    rows = re.findall(r"^\| (.+?) \| (\d+) \| [0-9a-f]{7} \|$", tree.read("docs/internals/formats.md"), re.MULTILINE)
    assert layout.NODE_FORMAT == config.FORMAT
    assert [int(number) for _, number in rows] == [
        cluster_file.FORMAT,
        config.FORMAT,
        *(identity.FORMATS[kind] for kind in (identity.LOG, identity.STATE, identity.SEALED)),
        int(chunks.FORMAT.removeprefix(b"10f")),
        master_keys.FORMAT,
        *range(1, history.FORMAT + 1),
        case.FORMAT,
        redis_layout.FORMAT,
        backup_format.FORMAT,
        host_directory.FORMAT,
        founding.FORMAT,
    ]
