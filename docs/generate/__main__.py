"""`python -m docs.generate` rewrites the generated parts of the manual. `--check` fails if one is out of date."""

import sys
from pathlib import Path

from docs.generate import (
    causes,
    chaos_test,
    cli,
    errors,
    excuses,
    extension_list,
    faults,
    guarantees,
    index,
    limits,
    operations,
    python_api,
)

DOCS = Path(__file__).resolve().parents[1]
NOTICE = "<!-- Generated from the code by `make reference`. Do not edit. -->"


def pages() -> dict[str, str]:
    """Return the text of each page by its path below docs."""
    modules = {
        "causes.md": causes,
        "chaos-test.md": chaos_test,
        "cli.md": cli,
        "errors.md": errors,
        "excuses.md": excuses,
        "faults.md": faults,
        "guarantees.md": guarantees,
        "limits.md": limits,
        "operations.md": operations,
    }
    blocks_by_page = {name: module.blocks() for name, module in modules.items()} | python_api.pages()
    texts = {
        f"reference/{name}": "\n\n".join([NOTICE, *filter(None, blocks)]) + "\n"
        for name, blocks in blocks_by_page.items()
    }
    updates = {
        "README.md": index.update,
        "../extensions/README.md": extension_list.update,
    }
    for name, update in updates.items():
        texts[name] = update((DOCS / name).read_text(encoding="utf-8"))
    return texts


def main(arguments: list[str], directory: Path = DOCS) -> int:
    if arguments not in ([], ["--check"]):
        print("usage: python -m docs.generate [--check]", file=sys.stderr)
        return 64
    stale = []
    for name, text in pages().items():
        path = directory / name
        if not arguments:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
        elif not path.exists() or path.read_text(encoding="utf-8") != text:
            stale.append(name)
    if stale:
        print(f"the manual is out of date: {', '.join(stale)}; run `make reference`", file=sys.stderr)
    return 1 if stale else 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
