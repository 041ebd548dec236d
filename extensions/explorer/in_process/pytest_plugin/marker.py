"""The arguments of the marker `tenfold_explore`, as in `@pytest.mark.tenfold_explore(faults="lose-reply")`.

pytest accepts any arguments for a marker. They are checked here, so that a misspelt one is not silently ignored.
"""

from __future__ import annotations

from typing import NamedTuple

import pytest

MARKER = "tenfold_explore"


class Marker(NamedTuple):
    """The arguments of one marker. None leaves a choice to the command line."""

    enabled: bool = True
    faults: str | None = None
    strict: bool | None = None


def read_marker(item: pytest.Item) -> Marker | None:
    """Return the marker of a test, or of its class or module, or None. Raises UsageError for wrong arguments."""
    mark = item.get_closest_marker(MARKER)
    if mark is None:
        return None
    if mark.args:
        raise marker_error(item, "arguments must have names, as in enabled=False")
    for name, value in mark.kwargs.items():
        expected = str if name == "faults" else bool
        if name not in Marker._fields:
            raise marker_error(item, f"`{name}` is not an argument; choose from {', '.join(Marker._fields)}")
        is_left_open = value is None and name != "enabled"
        if not isinstance(value, expected) and not is_left_open:
            raise marker_error(item, f"`{name}` must be a {expected.__name__}, not {value!r}")
    return Marker(**mark.kwargs)


def marker_error(item: pytest.Item, problem: str) -> pytest.UsageError:
    return pytest.UsageError(f"{item.nodeid}: the marker `{MARKER}`: {problem}")
