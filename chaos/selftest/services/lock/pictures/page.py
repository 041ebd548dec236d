"""Draws the locks of a run on its page: a few expired leases step by step, and then every lock over time."""

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from tenfold.chaos.base.report.markup import Block, details, element, format_duration, format_time, omission, section
from tenfold.chaos.base.report.page import FIRST_TONE, Lane, LaneChart, LegendEntry, Page, Span
from tenfold.chaos.selftest.history import NEVER_NS, History, Operation
from tenfold.chaos.selftest.services.lock.checks.expiry import Expiry, find_end_ns, find_start_ns, last_renewal_ns
from tenfold.chaos.selftest.services.lock.checks.findings import Findings
from tenfold.chaos.selftest.services.lock.checks.killed_holders import holder_process_of
from tenfold.chaos.selftest.services.lock.holds import Hold

LOCKS_MAX = 150
HOLDS_MAX = 4000
OPEN_LANES_MAX = 50
VACANCY_NS_MAX = 1_500_000_000
MARGIN_S = 0.3
WRITE_WIDTH_SHARE = 0.075
"""In the picture of one lease, a write takes this share of the width, so that its label fits."""
LEGEND = (
    LegendEntry("held", FIRST_TONE),
    LegendEntry("no longer renewed: the TTL runs", "warning"),
    LegendEntry("the TTL is over: until it was seen to end", "bad", dashed=True),
    LegendEntry("write refused", "bad", emphasis=True),
)


class Takeover(NamedTuple):
    """An exclusive hold that expired, and its prompt `successor`. `refused` are the former holder's later writes."""

    expiry: Expiry
    successor: Hold
    killed_ns: int | None
    refused: list[Operation]


def draw_locks(findings: Findings, history: History, page: Page) -> list[Block]:
    """Return the page's section on locks, or nothing if no lock was granted."""
    return [_Picture(findings, history, page).draw()] if findings.acquisitions else []


class _Picture:
    def __init__(self, findings: Findings, history: History, page: Page) -> None:
        self._findings = findings
        self._evidence = findings.evidence
        self._page = page
        self._end_ns = history.end_ns
        kills = (fault for fault in history.faults if (fault.f, fault.type) == ("kill-holder", "invoke"))
        self._killed_ns = {kill.node: kill.time for kill in kills}
        self._writes: dict[tuple[str, int], list[Operation]] = defaultdict(list)  # by lock and token
        for call in history.operations:
            if call.f == "put" and (call.type == "ok" or call.error == "STALE_TOKEN"):
                self._writes[call.lock_request.name, call.lock_request.token].append(call)

    def draw(self) -> Block:
        takeovers = sorted(self._find_takeovers(), key=lambda case: case.expiry.ended_ns - case.expiry.due_ns)
        kinds = {
            "A holder is killed, and its lock passes on": [case for case in takeovers if case.killed_ns],
            "A holder stops renewing, and its late write is refused": [case for case in takeovers if case.refused],
        }
        return section(
            "Locks over time",
            "As the clients saw them. Each example has the median delay of its kind.",
            [self._draw_takeover(title, cases[(len(cases) - 1) // 2]) for title, cases in kinds.items() if cases],
            self._draw_all(),
        )

    def _find_takeovers(self) -> Iterator[Takeover]:
        for expiry in self._findings.expiries:
            hold = expiry.hold
            successor = next((later for later in self._evidence.holds[hold.name] if later.token > hold.token), None)
            renewal = self._evidence.decisive_renewal(hold, expiry.ended_ns)
            is_due_known = renewal is not None and renewal.expires_ns == expiry.due_ns <= expiry.ended_ns
            if successor is None or find_start_ns(self._evidence, successor) > expiry.ended_ns + VACANCY_NS_MAX:
                continue
            writes = self._writes[hold.name, hold.token]
            # Another shard accepts a former holder until the next one has written there, which makes a poor example.
            has_late_write = any(not write.error and write.done_ns > expiry.due_ns for write in writes)
            if hold.is_exclusive and is_due_known and not has_late_write and not hold.request.delay_ms:
                refused = [write for write in writes if write.error and write.invoked_ns > expiry.ended_ns]
                yield Takeover(expiry, successor, self._kill_during(hold, expiry.due_ns), refused)

    def _kill_during(self, hold: Hold, until_ns: int) -> int | None:
        killed_ns = self._killed_ns.get(holder_process_of(hold.call), NEVER_NS)
        return killed_ns if killed_ns < until_ns else None

    def _draw_takeover(self, title: str, takeover: Takeover) -> Block:
        expiry, successor, killed_ns, refused = takeover
        hold = expiry.hold
        start_s = max(0.0, find_start_ns(self._evidence, hold) / 1e9 - MARGIN_S)
        passed_ns = find_start_ns(self._evidence, successor)
        end_s = max(passed_ns, refused[0].done_ns if refused else 0) / 1e9 + 2 * MARGIN_S
        width_s = (end_s - start_s) * WRITE_WIDTH_SHARE
        wait = Span(successor.call.invoked_ns / 1e9, passed_ns / 1e9, "waits", "muted", dashed=True)
        lanes = [
            Lane("holder A", self._spans(hold)),
            Lane("A's writes", self._write_spans(hold, width_s)),
            Lane("holder B", [wait, *self._spans(successor)]),
            Lane("B's writes", self._write_spans(successor, width_s)),
        ]
        ttl = format_duration(hold.request.ttl_ms / 1000)
        delay = format_duration((expiry.ended_ns - expiry.due_ns) / 1e9)
        story = [f"A held {hold.name} with token {hold.token}."]
        if killed_ns:
            story.append(f"Its process was killed at {format_time(killed_ns / 1e9)}.")
        story.append(f"Its TTL of {ttl} ended at {format_time(expiry.due_ns / 1e9)}.")
        story.append(f"The lock was free {delay} later, and B got it with token {successor.token}.")
        if refused:
            story.append(f"A wrote again, and was refused at {format_time(refused[0].done_ns / 1e9)}.")
        chart = LaneChart(title, [lane for lane in lanes if lane.spans], list(LEGEND), [], start=start_s, end=end_s)
        return element("article.lease", element("h3", title), element("p", " ".join(story)), self._page.chart(chart))

    def _write_spans(self, hold: Hold, width_s: float) -> list[Span]:
        """Return a bar for each write, except that neighbours with the same result share one."""
        spans: list[Span] = []
        for write in self._writes[hold.name, hold.token]:
            start_s = write.done_ns / 1e9
            label = "refused" if write.error else "accepted"
            if spans and start_s < spans[-1].end:
                if spans[-1].label == label:
                    continue
                spans[-1].end = start_s
            detail = f"a write with token {hold.token} was {label}"
            is_refused = bool(write.error)
            spans.append(
                Span(start_s, start_s + width_s, label, "bad" if is_refused else "good", detail, emphasis=is_refused)
            )
        return spans

    def _spans(self, hold: Hold) -> list[Span]:
        """Return a hold's bar or, if nobody released it, its phases: renewed, running out, and overdue."""
        start_ns = find_start_ns(self._evidence, hold)
        end_ns = max(start_ns, min(find_end_ns(self._evidence, hold), self._end_ns))
        token = f"token {hold.token}"
        holder = f"{token}, {hold.request.mode}, in {holder_process_of(hold.call)}"
        if hold.given_up_ns <= end_ns:
            return [Span(start_ns / 1e9, end_ns / 1e9, token, FIRST_TONE, holder)]
        renewed_ns = last_renewal_ns(self._evidence, hold, end_ns)
        due_ns = max(start_ns, min(end_ns, renewed_ns + hold.request.ttl_ms * 1_000_000))
        killed_ns = self._kill_during(hold, due_ns)
        stopped_ns = max(start_ns, killed_ns or renewed_ns)
        state = "killed" if killed_ns else "no longer renewed"
        overdue = f"+{format_duration((end_ns - due_ns) / 1e9)}"
        return [
            Span(start_ns / 1e9, stopped_ns / 1e9, token, FIRST_TONE, holder),
            Span(stopped_ns / 1e9, due_ns / 1e9, f"{token}: {state}", "warning", f"{holder}: {state}"),
            Span(due_ns / 1e9, end_ns / 1e9, overdue, "bad", f"{holder}: {overdue} after the TTL", dashed=True),
        ]

    def _draw_all(self) -> Block:
        """Return a chart with the locks that have a violation first, and then those with an expiry."""
        violated = {violation.subject for violation in self._findings.violations}
        expired = {expiry.hold.name for expiry in self._findings.expiries}
        names = [name for name, holds in self._evidence.holds.items() if holds]
        names.sort(key=lambda name: (name not in violated, name not in expired, name))
        lanes: list[Lane] = []
        shown = holds = 0
        while shown < min(len(names), LOCKS_MAX) and holds < HOLDS_MAX:
            lanes += self._lanes(names[shown])
            holds += len(self._evidence.holds[names[shown]])
            shown += 1
        return details(
            "Every lock",
            element("p.muted", "A lock has a row for each simultaneous holder. A shaded band is a fault."),
            self._page.chart(LaneChart("The holders of each lock over time", lanes, list(LEGEND))),
            omission(shown, len(names), "locks"),
            is_open=len(lanes) <= OPEN_LANES_MAX,
        )

    def _lanes(self, name: str) -> list[Lane]:
        rows: list[list[Span]] = []
        refusals = []
        for hold in self._evidence.holds[name][:HOLDS_MAX]:
            spans = self._spans(hold)
            if free_row := next((row for row in rows if row[-1].end <= spans[0].start), None):
                free_row += spans
            else:
                rows.append(spans)
            refusals += [span for span in self._write_spans(hold, width_s=0) if span.emphasis]
        rows[0] += refusals
        label = name.lstrip("/").split("/", 2)[-1].removesuffix("}/lock")  # without the run's prefix
        return [Lane("" if number else label, row) for number, row in enumerate(rows)]
