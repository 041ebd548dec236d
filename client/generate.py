"""Writes `client/facades.py`, by which `client.queue` is known to people, editors and type checkers.

A facade is the class of `client/NAME.py`, or of `client/NAME/__init__.py`, that is made of `Surroundings` or other facades alone, by
its own `__init__` or that of the class it begins with (`Layered`), which is none itself. Where some class `SyncQueue` sees a `Queue`,
`SyncClient` has it, too. `python -m tenfold.client.generate` rewrites the file; `--check` fails if it differs.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

CLIENT = Path(__file__).resolve().parent
TARGET = CLIENT / "facades.py"

HEAD = '''"""The facades of a client, by their modules' names. Written by `make proto`; see client/generate.py."""

from __future__ import annotations

from functools import cached_property
from typing import Any

'''
FACADES = '''

class Facades:
    """Of `Client`. Each is made when it is asked for first."""

    _around: Surroundings
'''
SYNC = '''

class SyncFacades:
    """Of `SyncClient`."""

    def _opened(self) -> tuple[Any, Loop]:
        """The client, and where it lives. InvalidArgument."""
        raise NotImplementedError
'''


class Found(NamedTuple):
    """A class, and the types that it is made of."""

    module: str
    name: str
    parts: tuple[str, ...] = ()
    base: str = ""


def classes() -> Iterator[Found]:
    for path in sorted(CLIENT.rglob("*.py")):
        module = ".".join(path.relative_to(CLIENT).with_suffix("").parts).removesuffix(".__init__")
        for each in ast.parse(path.read_text()).body:
            if isinstance(each, ast.ClassDef):
                made = [
                    part.args for part in each.body if isinstance(part, ast.FunctionDef) and part.name == "__init__"
                ]
                arguments = [one for some in made for one in [*some.args, *some.kwonlyargs][1:]]
                base = ast.unparse(each.bases[0]).partition("[")[0] if each.bases else ""
                yield Found(module, each.name, tuple(ast.unparse(one.annotation or one) for one in arguments), base)


def inherited(every: list[Found]) -> list[Found]:
    """Each with the parts of what it begins with, unless it has its own; without those that others begin with."""
    made = {each.name: each.parts for each in every if each.parts}
    heirs = {each: made[each.base] for each in every if not each.parts and each.base in made}
    bases = {each.base for each in every}
    return [each._replace(parts=heirs.get(each, each.parts)) for each in every if each.name not in bases]


def written() -> str:
    every, facades = inherited([*classes()]), list[Found]()
    had = {"Surroundings": "self._around"}  # by type: where a facade has it from
    while more := [
        each
        for each in every
        if "." not in each.module and each.parts and each.name not in had and had.keys() >= {*each.parts}
    ]:
        facades += more
        had |= {each.name: f"self.{each.module}" for each in more}
    modules = {f"Sync{each.name}": each.module for each in facades}
    seen = {modules[each.name]: each for each in every if each.name in modules}
    names: dict[str, list[str]] = {}
    for each in sorted([*facades, *seen.values(), Found("seen", "Loop"), Found("call", "Surroundings")]):
        names.setdefault(each.module, []).append(each.name)
    text = HEAD + "".join(f"from tenfold.client.{module} import {', '.join(some)}\n" for module, some in names.items())
    text += FACADES
    for module, name, parts, _ in sorted(facades):
        text += f"\n    @cached_property\n    def {module}(self) -> {name}:\n"
        text += f"        return {name}({', '.join(had[part] for part in parts)})\n"
    text += SYNC
    for module, each in sorted(seen.items()):
        text += f"\n    @property\n    def {module}(self) -> {each.name}:\n"
        text += f"        client, loop = self._opened()\n        return {each.name}(client.{module}, loop)\n"
    return text


def main(arguments: list[str]) -> int:
    if arguments == ["--check"]:
        if TARGET.read_text() == written():
            return 0
        print("client/facades.py differs from the facades of client/; run `make proto`", file=sys.stderr)
        return 1
    TARGET.write_text(written())
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
