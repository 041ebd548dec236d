"""What the manual and tests/slow.txt refer to exists. Both also name the extensions' files."""

import re

from tests.tidy import tree
from tests.tidy.tree import ROOT


def test_every_slow_file_and_function_exists():
    """A renamed test would otherwise return to the quick tests unnoticed."""
    listed = [line.split("::") for line in (ROOT / "tests/slow.txt").read_text().splitlines()[1:]]
    sources = {path: (ROOT / path).read_text() for path in {path for path, *_ in listed}}
    assert [names[-1] for path, *names in listed if names and f"def {names[-1]}(" not in sources[path]] == []


def test_relative_links_in_documents_resolve():
    broken = []
    for name in tree.markdown_files():
        for target in re.findall(r"\]\((?!https?:|#)([^)#\s]+)", tree.read(name)):
            if not (tree.ROOT / name).parent.joinpath(target).exists():
                broken.append(f"{name}: {target}")
    assert not broken


def anchors(text):
    """Return the anchors that GitHub gives the headings of a Markdown text."""
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_to_headings_resolve():
    broken = []
    for name in tree.markdown_files():
        for page, anchor in re.findall(r"\]\((?!https?:)([^)#\s]*)#([^)\s]+)", tree.read(name)):
            target = (tree.ROOT / name).parent / page if page else tree.ROOT / name
            if anchor not in anchors(target.read_text(encoding="utf-8")):
                broken.append(f"{name}: {page}#{anchor}")
    assert not broken
