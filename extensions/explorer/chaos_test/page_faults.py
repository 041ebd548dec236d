"""The part of the report of `tenfold chaos test` that explains each fault and lists the requests that it hit.

That command runs the user's own commands, called steps, while faults are injected. A hit is a request that a fault
affected, for example by losing its reply. If a step fails, its output often names the culprit, as in "order-17 was paid
twice". The report highlights each such identifier that also occurs in a hit, which leads the user to the fault.
"""

import re
from collections import defaultdict
from collections.abc import Sequence, Set

from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    details,
    element,
    format_count,
    format_duration,
    format_time,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.nemesis.catalog import explain_fault
from tenfold.extensions.explorer.chaos_test.cluster_outage import longest_silence
from tenfold.extensions.explorer.chaos_test.page_data import InjectedFault, RequestHit, UserTest
from tenfold.extensions.explorer.runtime.process_run import ProcessRun

FAULT_ROWS_MAX = 200
HITS_MAX = 200
HITS_UNFOLDED_MAX = 8
"""This many hits of a kind of fault are visible at once. The rest are in a collapsed table."""
DETAIL_CHARACTERS_MAX = 300
WORD = re.compile(r"(\w+(?:[-.]\w+)*)")
"""A word, which may contain hyphens and dots. The capturing group makes `split` return the words too."""
IDENTIFIER_CHARACTERS_MAX = 100


def shared_identifiers(test: UserTest, failed_output: str) -> frozenset[str]:
    """Return the identifiers, such as `order-17`, that the failed step's output shares with a fault.

    The identifiers of a fault are those in the requests that it hit, or in the last line of output of the process that
    it killed.
    """
    in_faults = {word for fault in test.faults for hit in fault.hits for word in _words_of_hit(hit)}
    in_faults.update(word for run in test.processes if run.ending == "killed" for word in WORD.findall(_last_line(run)))
    return frozenset(filter(_is_identifier, in_faults.intersection(WORD.findall(failed_output))))


def _words_of_hit(hit: RequestHit) -> list[str]:
    """Return the words in the resource and the details of a request that a fault hit."""
    return WORD.findall(f"{hit.resource} {hit.detail}")


def _last_line(run: ProcessRun) -> str:
    _, _, last_line = run.output.rstrip().rpartition("\n")
    return last_line


def _is_identifier(word: str) -> bool:
    """Return whether a word has both letters and digits. Plain words and numbers match by chance too often."""
    return len(word) <= IDENTIFIER_CHARACTERS_MAX and any(map(str.isdigit, word)) and any(map(str.isalpha, word))


def highlight(text: str, ids_to_highlight: Set[str]) -> Content:
    """Return `text` with each of `ids_to_highlight` marked."""
    if not ids_to_highlight:
        return text
    return [element("mark", part) if part in ids_to_highlight else part for part in WORD.split(text)]


def faults_section(test: UserTest, ids_to_highlight: Set[str]) -> Block:
    """Return one entry for each kind of fault. Those that hit a request with one of `ids_to_highlight` come first."""
    if not test.faults:
        return section("Faults", "No fault was injected.")
    by_kind: defaultdict[tuple[str, bool], list[InjectedFault]] = defaultdict(list)
    for fault in sorted(test.faults, key=lambda fault: fault.start_s):
        by_kind[fault.kind, fault.on_process].append(fault)

    def is_unrelated(faults: Sequence[InjectedFault]) -> bool:
        """Return whether none of the faults hit a request with a highlighted identifier."""
        return all(ids_to_highlight.isdisjoint(_words_of_hit(hit)) for fault in faults for hit in fault.hits)

    introduction = "What each fault did, and what it hit."
    if ids_to_highlight:
        introduction += f" A marked name also appears in the output of {test.failed_step}."
    groups = sorted(by_kind.values(), key=is_unrelated)  # False sorts first
    return section("Faults", introduction, [_describe_kind(test, faults, ids_to_highlight) for faults in groups])


def _describe_kind(test: UserTest, faults: Sequence[InjectedFault], ids_to_highlight: Set[str]) -> Block:
    """Return the entry for the faults of one kind: their meaning, the requests that they hit, and their periods."""
    kind, on_process = faults[0].kind, faults[0].on_process
    targets = ", ".join(sorted({fault.target for fault in faults}))
    hits = [hit for fault in faults for hit in fault.hits]
    hit_count = sum(fault.total_hits for fault in faults)
    periods = _periods_table(test, faults, ids_to_highlight)
    return element(
        "article",
        element("h3", f"{kind}: {targets}", f" · {format_count(hit_count, 'request')} hit" if hit_count else None),
        element("p", explain_fault(kind, on_process=on_process)),
        _hits_table(hits, hit_count, test.origin_s, ids_to_highlight) if hits else None,
        details(f"When it was active ({format_count(len(faults), 'period')})", periods) if hits else periods,
    )


def _periods_table(test: UserTest, faults: Sequence[InjectedFault], ids_to_highlight: Set[str]) -> Content:
    """Return a table with the time, the target, the duration and the effect of each fault."""
    rows = []
    for fault in faults[:FAULT_ROWS_MAX]:
        start_s = fault.start_s - test.origin_s
        end_s = fault.end_s - test.origin_s
        duration = format_duration(end_s - start_s)
        effect = (
            _effect_on_process(fault, test.processes, ids_to_highlight)
            if fault.on_process
            else _effect_on_cluster(fault, test)
        )
        rows.append([format_time(start_s), fault.target, fault.options, duration, fault.impact, effect])
    columns = ["time", "target", "options", "lasted", "your services", "effect"]
    return [table(columns, rows), omission(len(rows), len(faults), "periods")]


def _effect_on_process(fault: InjectedFault, runs: Sequence[ProcessRun], ids_to_highlight: Set[str]) -> Content:
    """Return the last line that a killed process printed, which often says what it was doing.

    Return "" if the fault is not a kill, or if the process printed nothing.
    """
    killed = [run for run in runs if run.name == fault.target and run.ending == "killed"]
    if fault.kind != "kill" or not killed:
        return ""
    # The process may have been killed several times. This fault ended the run whose end is closest to it.
    run = min(killed, key=lambda run: abs(run.end_s - fault.start_s))
    last_line = _last_line(run)
    return ["its last output was ", _code(last_line, ids_to_highlight)] if last_line else ""


def _effect_on_cluster(fault: InjectedFault, test: UserTest) -> str:
    """Describe the longest outage if the fault's target is a node, or else the number of its hits."""
    if not fault.on_nodes:
        return f"hit {format_count(fault.total_hits, 'request')}"
    silence = longest_silence(test.silences, fault.start_s, fault.end_s)
    return f"outage: {silence.describe()}" if silence else "every shard kept answering"


def _hits_table(hits: Sequence[RequestHit], hit_count: int, origin_s: float, ids_to_highlight: Set[str]) -> Content:
    """Return a table of the hits, with those that have one of `ids_to_highlight` first. All but a few are collapsed.

    `hit_count` is the total number of hits, which may exceed `len(hits)`. Times count from the Unix time `origin_s`.
    """
    ordered = sorted(hits, key=lambda hit: (ids_to_highlight.isdisjoint(_words_of_hit(hit)), hit.time_s))[:HITS_MAX]
    rows: list[list[Content]] = [
        [
            format_time(hit.time_s - origin_s),
            f"{hit.protocol} {hit.operation}",
            _code(hit.resource, ids_to_highlight),
            _code(hit.detail, ids_to_highlight),
            hit.node,
        ]
        for hit in ordered
    ]
    columns = ["time", "request that was hit", "resource", "content", "node"]
    folded = rows[HITS_UNFOLDED_MAX:]
    return [
        table(columns, rows[:HITS_UNFOLDED_MAX]),
        details(format_count(len(folded), "more request"), table(columns, folded)) if folded else None,
        omission(len(rows), hit_count, "requests"),
    ]


def _code(text: str, ids_to_highlight: Set[str]) -> Content:
    """Return the beginning of `text` as code, with the `ids_to_highlight` in it highlighted."""
    if not text:
        return ""  # `table` leaves out a column whose cells are all empty strings.
    return element("code", highlight(shorten(text, DETAIL_CHARACTERS_MAX), ids_to_highlight))
