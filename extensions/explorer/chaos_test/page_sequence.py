"""Sequence diagrams in the report of `tenfold chaos test`: the writes around a fault that concern what the check named.

If the check says that `order-17` was paid twice, and a fault hit a request with `order-17`, the diagram has that
request, the next one like it, and the writes that followed. Requests are selected by these names and by their times.
The diagram shows what happened, and does not prove that the fault caused the failure.
"""

from collections.abc import Sequence, Set
from typing import Literal, NamedTuple

from tenfold.chaos.base.report.markup import Block, Content, element, format_duration, format_time, section, shorten
from tenfold.extensions.explorer.chaos_test.page_data import TracedRequest, UserTest
from tenfold.extensions.explorer.chaos_test.page_faults import WORD, highlight

DIAGRAMS_MAX = 4
LATER_WRITES_MAX = 2
LABEL_CHARACTERS_MAX = 160
LOST_REPLY = "lose-reply"
PROGRAM = "program"


class _Row(NamedTuple):
    """A request with its reply, or only one of the two if other rows lie between them."""

    time_s: float
    request: TracedRequest
    part: Literal["both", "request", "reply"]


def sequences_section(test: UserTest, ids_to_highlight: Set[str]) -> Block | None:
    """Return a diagram for each of the first faulted requests that has one of `ids_to_highlight`, if there is any."""
    requests = sorted(test.traced, key=lambda request: request.start_s)
    hits = [request for request in requests if request.fault and _names_in(request, ids_to_highlight)]
    if not hits:
        return None
    figures = [
        _draw(hit, select_requests(hit, requests, ids_to_highlight), test.origin_s, ids_to_highlight)
        for hit in hits[:DIAGRAMS_MAX]
    ]
    introduction = f"The writes around each fault that have a name from the output of {test.failed_step}."
    return section("What happened", f"{introduction} Other requests are left out.", element("div.diagrams", figures))


def _names_in(request: TracedRequest, names: Set[str]) -> set[str]:
    return {word for word in WORD.findall(request.text) if word in names}


def select_requests(hit: TracedRequest, requests: Sequence[TracedRequest], names: Set[str]) -> list[TracedRequest]:
    """Return a faulted request and the writes that explain it. `requests` are in order of arrival, as is the result.

    Its twin is the next request of the same kind that shares a name with it: a retry or a competitor. If the twin
    overtook it, the write before each of the two shows how both got that far, such as by taking a lock. Otherwise the
    later writes with all its names show what followed.
    """
    own_names = _names_in(hit, names)
    related = [request for request in requests if _names_in(request, own_names)]
    position = related.index(hit)
    later = related[position + 1 :]
    twin = next((request for request in later if request.kind == hit.kind), None)
    if twin is not None and twin.end_s < hit.end_s:
        selected = {*related[:position][-1:], hit, related[related.index(twin) - 1], twin}
    else:
        effects = [request for request in later if request is not twin and _names_in(request, own_names) == own_names]
        selected = {hit, twin or hit, *effects[:LATER_WRITES_MAX]}
    return [request for request in related if request in selected]


def _rows(hit: TracedRequest, requests: Sequence[TracedRequest]) -> list[_Row]:
    """Return the rows in order of time. The reply to `hit` gets its own row if another request arrived before it."""
    rows = [_Row(request.start_s, request, "both") for request in requests if request is not hit]
    if hit.fault != LOST_REPLY and any(hit.start_s < row.time_s < hit.end_s for row in rows):
        rows += [_Row(hit.start_s, hit, "request"), _Row(hit.end_s, hit, "reply")]
    else:
        rows.append(_Row(hit.start_s, hit, "both"))
    return sorted(rows, key=lambda row: row.time_s)


def _draw(hit: TracedRequest, requests: Sequence[TracedRequest], origin_s: float, names: Set[str]) -> Block:
    """Draw one diagram as a CSS grid, with the program in the middle. A lifeline lies on a line of the grid."""
    rows = _rows(hit, requests)
    *others, last = dict.fromkeys(request.protocol for request in requests)
    lifelines = [*others, PROGRAM, last]
    line_of = {name: number for number, name in enumerate(lifelines, 2)}
    cells = []
    for name, line in line_of.items():
        tag = "b.actor" if name == PROGRAM else "b.service"
        cells.append(element(tag, name, style=f"grid-area: 1 / {line} / 2 / {line + 1}"))
        cells.append(element("i", style=f"grid-area: 2 / {line} / {len(rows) + 2} / {line + 1}"))
    for number, row in enumerate(rows, 2):
        left, right = sorted((line_of[PROGRAM], line_of[row.request.protocol]))
        arrows = _arrows(row, origin_s, names, points_right=left == line_of[PROGRAM])
        tag = "div.exchange.hit" if row.request.fault else "div.exchange"
        cells.append(element(tag, arrows, style=f"grid-area: {number} / {left} / {number + 1} / {right}"))
    columns = f"grid-template-columns: 42px repeat({len(lifelines) - 1}, minmax(0, 1fr)) 42px"
    caption = f"{hit.fault} at {hit.protocol} {hit.operation}"
    return element("figure", element("figcaption", caption), element("div.sequence", cells, style=columns))


def _arrows(row: _Row, origin_s: float, names: Set[str], *, points_right: bool) -> list[Block]:
    """Return the arrow of a row's request, that of its reply, or both."""
    request = row.request
    outward, back = ("right", "left") if points_right else ("left", "right")
    time = element("span.muted.time", format_time(row.time_s - origin_s))
    label: Content = [time, " ", highlight(shorten(request.text, LABEL_CHARACTERS_MAX), names)]
    result = shorten(request.result, LABEL_CHARACTERS_MAX)
    if row.part == "request":
        return [element(f"p.arrow.{outward}", label, " ", element("strong", f"({request.fault})"))]
    if row.part == "reply":
        delay = element("strong", f"{format_duration(request.end_s - request.start_s)} after its request:")
        return [element(f"p.arrow.reply.{back}", time, " ", delay, " ", result)]
    if request.fault == LOST_REPLY:
        reply = element(f"p.arrow.reply.lost.{back}", element("strong", "applied, but the reply is lost"))
    else:
        reply = element(f"p.arrow.reply.{back}", result, request.fault and element("strong", f" ({request.fault})"))
    return [element(f"p.arrow.{outward}", label), reply]
