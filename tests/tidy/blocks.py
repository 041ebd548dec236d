"""Find the runnable blocks of a page."""

import re
from functools import cache
from typing import NamedTuple

from tests.tidy import tree

BLOCK = re.compile(
    r"^```(sh|python) run( slow)?( fails)?\n(.*?)^```$(?:\n\n```text output\n(.*?)^```$)?", re.MULTILINE | re.DOTALL
)


class Block(NamedTuple):
    language: str
    slow: str
    fails: str
    code: str
    output: str


@cache
def runnable():
    blocks_by_document = {
        name: list(map(Block._make, BLOCK.findall(tree.read(name)))) for name in tree.markdown_files()
    }
    return {name: blocks for name, blocks in blocks_by_document.items() if blocks}
