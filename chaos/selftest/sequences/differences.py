"""Says in words where and how the cluster's reply differs from the allowed one. `replies.py` decides whether it does.

A place is named by its fields, and an item of a list also by what identifies it. The description stops at a list whose
items are missing, added or reordered, because every later position then differs only by its shift.
"""

from collections import Counter
from collections.abc import Sequence

import msgspec

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.history import Json
from tenfold.chaos.selftest.sequences.replies import (
    ABSENT,
    SHOWN_CHARACTERS_MAX,
    WRONG,
    is_wrong,
    locate_difference,
    show,
)

IDENTIFYING_FIELDS = ("name", "key", "Key", "body", "Body", "offset", "partition")
"""The first of these that an item has tells it from the others of its list."""
WHOLE_REPLY = "the reply"
OF_TWIN = "without faults"
OF_SPECIFICATION = "in the specification"


def find_difference(twin: Json, cluster: Json, source: str = OF_TWIN) -> str:
    """Describe the first difference between two replies, or return "" if the cluster's is allowed."""
    path = locate_difference(twin, cluster)
    if path is None:
        return ""
    place = ""
    for step in path:
        if isinstance(step, str):
            place = _with_field(place, step)
            twin, cluster = twin.get(step, ABSENT), cluster.get(step, ABSENT)
            continue
        if description := _describe_lists(place or WHOLE_REPLY, twin, cluster, source):
            return description
        if not isinstance(twin[step], dict) and _is_short(twin) and _is_short(cluster):
            break  # Nothing names the parts of this item, so the whole list says more.
        place = _with_item(place, twin, step)
        twin, cluster = twin[step], cluster[step]
    if is_wrong(cluster):
        return f"{cluster[WRONG]}{', also without faults' if twin == cluster and source == OF_TWIN else ''}"
    return f"{place or WHOLE_REPLY} was {show(cluster)}, but {show(twin)} {source}"


def _with_field(place: str, name: str) -> str:
    """Join plain names as in `state.ready`. Any other name is a phrase or a key."""
    if not place:
        return name
    is_path = name.isidentifier() and " " not in place.rpartition(", ")[2]
    return f"{place}.{name}" if is_path else f"{place}, {name}"


def _with_item(place: str, items: Sequence[Json], position: int) -> str:
    item = items[position]
    field = next((name for name in IDENTIFYING_FIELDS if isinstance(item, dict) and item.get(name) is not None), None)
    label = f"the item with the {field} {show(item[field])}" if field else f"item {position + 1} of {len(items)}"
    if len(items) == 1 and not field:
        return place
    return f"{place}, {label}" if place else label


def _describe_lists(place: str, twin: Sequence[Json], cluster: Sequence[Json], source: str) -> str:
    """Describe lists that differ in their length or only in their order. Otherwise return ""."""
    missing, added = _lacking_in(cluster, twin), _lacking_in(twin, cluster)
    if len(twin) == len(cluster):
        if missing:
            return ""
        position = next(index for index, item in enumerate(twin) if item != cluster[index])
        items = f"item {position + 1} was {show(cluster[position])}, but {show(twin[position])} {source}"
        return f"{place} had the same {len(twin)} items in another order: {items}"
    details = [f"{verb} {_first_of(items)}" for verb, items in (("lacked", missing), ("also had", added)) if items]
    counts = f"{format_count(len(cluster), 'item')}, but {len(twin)} {source}"
    return f"{place} had {counts}; it {' and '.join(details)}"


def _lacking_in(items: Sequence[Json], others: Sequence[Json]) -> list[Json]:
    """Return those of `others` that have no counterpart among the `items`."""
    unmatched = Counter(map(_encode, items))
    lacking = []
    for other in others:
        unmatched[_encode(other)] -= 1
        if unmatched[_encode(other)] < 0:
            lacking.append(other)
    return lacking


def _first_of(items: Sequence[Json]) -> str:
    return show(items[0]) + (f" and {len(items) - 1} more" if len(items) > 1 else "")


def _is_short(reply: Json) -> bool:
    return len(_encode(reply)) <= SHOWN_CHARACTERS_MAX


def _encode(reply: Json) -> bytes:
    return msgspec.json.encode(reply, order="sorted")
