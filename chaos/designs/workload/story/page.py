"""Draws a story as a table with a column for each client, and lists the user's code with the story's lines marked."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from tenfold.chaos.base.report.markup import Block, Content, details, element, section, shorten
from tenfold.chaos.base.report.page import Page
from tenfold.chaos.designs.models.page import Run, history_sections
from tenfold.chaos.designs.workload.story.clues import Clue
from tenfold.chaos.designs.workload.story.narration import Entry, Story, show_time, tell_story
from tenfold.chaos.nemesis.faults.clients import ClientFault
from tenfold.chaos.selftest.history import History

NEARBY_LINES = 30
"""Of a long file, only the lines this near to one of the story are listed."""
LINE_CHARACTERS_MAX = 300
TONES = {"write": "0", "error": "warning", "operation": "1", "fault": "warning", "expiry": "2", "failure": "bad"}
INTRODUCTION = (
    "Time runs downwards, and is not to scale. A request appears when it returns, so it may have taken effect earlier. "
    "Writes are blue, what the violation names is highlighted, and a client's column is hatched during its fault."
)


def workload_sections(page: Page, history: History, run: Run) -> list[Block]:
    """Return the story of a violation with its code, if there is one, and then the recorded operations."""
    story = tell_story(history, run)
    if story is None:
        return history_sections(page, run)
    as_text = details("As the terminal prints it", element("ol", (element("li", line) for line in story.sentences)))
    sources = {event.key or "": event.value or "" for event in history.program if event.f == "source"}
    return [
        section("What happened", f"{INTRODUCTION} {story.extent}", _draw(story), as_text),
        *_list_sources(story, sources),
        *history_sections(page, run, with_lapses=False),
    ]


def _draw(story: Story) -> Block:
    clients = {entry.actor for entry in story.entries if entry.actor.startswith("client")}
    columns = sorted(clients, key=lambda name: (len(name), name)) or [""]
    head = element("tr", element("th"), element("th", "time"), (element("th", name) for name in columns))
    rows = [
        element(
            "tr",
            element("td.muted", number),
            element("td.muted.time", "" if entry.kind == "omission" else show_time(entry.moment)),
            _draw_cells(story, entry, columns),
        )
        for number, entry in enumerate(story.entries, 1)
    ]
    return element("div.story", element("table", element("thead", head), element("tbody", rows)))


def _draw_cells(story: Story, entry: Entry, columns: Sequence[str]) -> Iterator[Block]:
    clues = story.clues if entry.code else ()
    code = element("mark", entry.code) if entry.is_named else _mark(entry.code, clues)
    box = element(
        f"div.entry.is-{entry.kind}.tone-{TONES.get(entry.kind, 'muted')}",
        [element("small", " · ".join(filter(None, [entry.actor, entry.place]))), " "] if entry.code else None,
        [element("code", code), " "] if entry.code else None,
        element("span", _mark(entry.text, clues)),
    )
    if entry.actor not in columns:
        yield element("td", box, colspan=str(len(columns)))
        return
    active = (fault for fault in story.faults if (fault.start_ns, fault.position) <= entry.moment < (fault.end_ns, 0))
    faulty = {f"client {fault.client}" for fault in active if fault.label != ClientFault.CLOCK}
    for name in columns:
        yield element("td.in-fault" if name in faulty else "td", box if name == entry.actor else None)


def _mark(text: str, clues: Sequence[Clue]) -> Iterator[Content]:
    position = 0
    for start, end in sorted(span for clue in clues for span in clue.find_spans(text)):
        if start >= position:
            yield [text[position:start], element("mark", text[start:end])]
            position = end
    yield text[position:]


def _list_sources(story: Story, sources: Mapping[str, str]) -> Iterator[Block]:
    rows_by_line: dict[str, list[str]] = defaultdict(list)
    for row, entry in enumerate(story.entries, 1):
        for line in entry.lines:
            rows_by_line[line].append(str(row))
    for name, source in sources.items():
        lines = dict(enumerate(source.rstrip().split("\n"), 1))
        used = {number: rows_by_line[f"{name}:{number}"] for number in lines if f"{name}:{number}" in rows_by_line}
        listing = [
            element(
                "div.used" if number in used else "div",
                element("span.muted", f"{number} "),
                element("code", shorten(text, LINE_CHARACTERS_MAX)),
                element("small", f" row {', '.join(used[number])}") if number in used else None,
            )
            for number, text in lines.items()
            if any(abs(number - other) <= NEARBY_LINES for other in used)
        ]
        if listing:
            yield section(name, "", element("div.listing", listing))
