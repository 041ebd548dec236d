"""The five damages of the sweep, its two situations, and the sorting of files into kinds."""

import re
import shutil

DAMAGES = ("flip", "cut", "zero", "delete", "older")
SITUATIONS = ("majority", "behind")
"""The damaged node restarts beside two healthy nodes, or only with a node that has missed the last writes."""


def damage_file(path, damage, older=None, offset=None):
    """Damage a file at `offset`, by default two thirds into it, and return whether that has changed it.

    `older` is the path of the same file in an earlier copy. If that does not exist, "older" changes nothing.
    """
    content = path.read_bytes()
    offset = len(content) * 2 // 3 if offset is None else offset
    head, tail = content[:offset], content[offset:]
    match damage:
        case "flip":
            path.write_bytes(head + bytes(byte ^ 1 for byte in tail[:1]) + tail[1:])
        case "cut":
            path.write_bytes(head)
        case "zero":
            path.write_bytes(head + bytes(len(tail)))
        case "delete":
            path.unlink()
        case "older":
            if older.exists():
                shutil.copyfile(older, path)
        case _:
            raise ValueError(f"{damage!r} is not one of {DAMAGES}")
    return not path.exists() or path.read_bytes() != content


def files_by_kind(directory, kinds):
    """List the files under `directory` by kind, as relative paths. `kinds` has a regular expression for each name.

    The first match counts. A file of no kind fails the test, so that a new kind of file cannot escape the sweep.
    """
    files = {kind: [] for kind in kinds}
    for path in sorted(path.relative_to(directory) for path in directory.rglob("*") if path.is_file()):
        kind = next((kind for kind, pattern in kinds.items() if re.fullmatch(pattern, str(path))), None)
        assert kind is not None, f"{path} is of no known kind; add it to the sweep"
        files[kind].append(path)
    return files
