"""What is broken and judged, found by its folder: nothing is registered. Each has of these modules what it needs.

adapter.py      its load and its judge, by the family whose promise it keeps: `ADAPTER`
load.py         a load of its own in the simulator: `LOAD`
bugs.py         the bugs that are planted in it alone: `BUGS`
rounds.py       faults that come in rounds: `ROUNDS`, by the names that `chaos run` takes
mix.py          its command under `chaos run`: the text of its help, the options that are `SETTLED`, and those `HIDDEN`
"""

from __future__ import annotations

import importlib
import pkgutil
from importlib.util import find_spec
from typing import Any

import tenfold.chaos as here

FIRST = "kv"
"""Brings the clients of a simulated cluster, and judges histories that name nobody."""


def found(part: str) -> dict[str, Any]:
    """The modules of that name, by folder."""
    folders = [each.name for each in pkgutil.iter_modules(here.__path__) if each.ispkg]
    names = sorted(folders, key=lambda name: (name != FIRST, name))
    places = {name: f"{here.__name__}.{name}.{part}" for name in names}
    return {name: importlib.import_module(place) for name, place in places.items() if find_spec(place) is not None}
