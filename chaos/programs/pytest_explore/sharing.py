"""Share plans among the tests of a suite, so that a line which many tests reach is not explored in each of them.

Each test has its own search, and so its own plans. `PlanKeys` say which plans of different tests are the same, and the
`Ledger` counts how often each was tried. A plan is *settled* once a run has shown all that it can: it gave a finding,
or its fault left no damage that another test's assertions could see. It is *covered*, and no test runs it, if it is
settled or has been tried in `TESTS_PER_FAULT_MAX` tests.

For example, test_signup and test_invite both call `create_user()`, whose INSERT is at users.py:12. If test_signup loses
the reply of that INSERT and ends with the usual data, test_invite skips that plan. If test_signup passes with a second
row, the plan is not settled, and test_invite runs it too, since it may count the rows.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.programs.explore.accepted import fault_family
from tenfold.chaos.programs.explore.vocabulary import is_commit
from tenfold.chaos.programs.gating.plan import HOLDS, Plan
from tenfold.chaos.programs.gating.trace import Request
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Origin

TESTS_PER_FAULT_MAX = 5
"""A fault that had no effect, or whose damage a test may have missed, is tried in this many tests."""
OCCURRENCES_MAX = 3
"""The third and all later calls of a loop count as the same call."""
DIGEST_DIGITS = 16


class PlanKeys(NamedTuple):
    """What a plan has in common with those of other tests, from the coarsest to the finest."""

    site: str
    """The line that sends the request, and its operation. Reports show this one; the others are digests."""
    defect: str
    """The site and the family of the fault. Findings that share it are one."""
    fault: str
    """The site and the fault."""
    call: str
    """Also the callers of the site, and the occurrence. Plans that share it are the same."""


class Priority(NamedTuple):
    """Sorts the best plan first. It never improves as the ledger grows, on which `SuiteSearch` relies."""

    repeats_finding: bool
    """Such a plan comes last, since it could only add an id to a known finding."""
    is_site_tried: bool
    """Every site gets one fault before any gets a second."""
    rank: int


BEST_PRIORITY = Priority(repeats_finding=False, is_site_tried=False, rank=0)


def keys_of(plan: Plan, origin: Origin, test: str) -> PlanKeys:
    """Return the keys of one of the plans of `test`. `origin` is that of the request of the plan's last fault."""
    fault = plan[-1]
    shape = fault.point.shape
    place = f"{origin.site.path}:{origin.site.line}" if origin.site else "an unknown line"
    site = f"{shape.operation} ({shape.protocol}) at {place}"

    # One line of a library commits all transactions, which only their tables tell apart.
    is_known_by_line = origin.site is not None and shape.operation != "COMMIT"
    request = (site, shape.form, "" if is_known_by_line else shape.resource)

    # The commands within a Redis transaction vary with its callers, but a bug at its EXEC is one bug.
    is_redis_transaction = shape.operation == "EXEC" and origin.site is not None
    defect = (site if is_redis_transaction else request, fault_family(fault))

    # A race depends on what else its test does. Without callers, nothing shows that two tests run the same code.
    is_tied_to_test = fault.action.kind in HOLDS or not origin.callers
    test_function = test.partition("[")[0] if is_tied_to_test else ""
    labels = [step.label for step in plan]
    call = (request, labels, test_function, origin.callers, min(fault.point.occurrence, OCCURRENCES_MAX))
    return PlanKeys(site, _digest(*defect), _digest(request, labels), _digest(call))


def keys_of_race(plan: Plan, origin: Origin, held: Request, class_id: str) -> PlanKeys:
    """Return the keys of a race between HTTP requests. `held` is the store request at its point, from a clean run.

    Such a race does not depend on its test, but on the path that the request takes through the application. That is
    known by the statements which the request sends. Commits are left out, because a test's transaction may hide them.
    `class_id` is that of the plan, which also tells the last request before a limit from the earlier ones.
    """
    (fault,) = plan
    assert fault.pairing is not None and held.http is not None
    keys = keys_of(plan, origin, test="")
    path = {request.point.shape for request in held.http.requests if not is_commit(request)}
    race = (fault.label, fault.pairing.routes, fault.pairing.order)
    call = (race, fault.point, origin.site, held.http.status, sorted(path), class_id)
    return keys._replace(fault=_digest(keys.fault, race), call=_digest(call))


def _digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:DIGEST_DIGITS]


class Ledger:
    """What the tests have tried, in a file to which all workers of xdist append.

    Each run adds one line of words, and the ledger counts each word:

        FAULT, CALL     The plan's keys of those names.
        aimed:SITE      The plan was for this site.
        hit:SITE        Its fault took effect there.
        settled:CALL    No other test needs to run it.
        found:DEFECT    It gave a finding.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / "tried.txt"
        self._counts = Counter[str]()
        self._offset = 0

    def refresh(self) -> None:
        """Count the lines that have been added. Another worker may be in the middle of the last one."""
        if not self._path.exists():
            return
        with self._path.open("rb") as file:
            file.seek(self._offset)
            whole_lines, newline, _ = file.read().rpartition(b"\n")
        self._offset += len(whole_lines) + len(newline)
        self._counts.update(whole_lines.decode().split())

    def record(self, keys: PlanKeys, *, has_hit: bool, is_conclusive: bool, is_finding: bool) -> None:
        site = _digest(keys.site)  # It has spaces.
        words = [f"aimed:{site}", keys.fault, keys.call]
        if has_hit:
            words.append(f"hit:{site}")
        if is_conclusive:
            words.append(f"settled:{keys.call}")
        if is_finding:
            words.append(f"found:{keys.defect}")
        self._append(words)

    def settle(self, plans: Iterable[PlanKeys]) -> None:
        """Record that no test needs to run these plans."""
        if words := [f"settled:{keys.call}" for keys in plans]:
            self._append(words)

    def _append(self, words: list[str]) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("ab", buffering=0) as file:  # With one write, the lines of workers do not mix.
            file.write(f"{' '.join(words)}\n".encode())
        self.refresh()

    def is_covered(self, keys: PlanKeys) -> bool:
        return self._counts[keys.call] >= TESTS_PER_FAULT_MAX or f"settled:{keys.call}" in self._counts

    def priority(self, keys: PlanKeys, rank: int) -> Priority:
        """Return the priority of a plan that has this rank within its own test. Each earlier try lowers it."""
        counts, site = self._counts, _digest(keys.site)
        # A site at which no fault ever takes effect must not keep its place at the front.
        is_site_tried = f"hit:{site}" in counts or counts[f"aimed:{site}"] >= TESTS_PER_FAULT_MAX
        repeats_finding = is_site_tried and f"found:{keys.defect}" in counts
        earlier_tries = min(counts[keys.fault], TESTS_PER_FAULT_MAX) + counts[keys.call]
        return Priority(repeats_finding, is_site_tried, rank + earlier_tries)
