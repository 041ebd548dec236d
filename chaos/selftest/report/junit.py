"""Writes the guarantees of a run as JUnit XML, which CI systems display as tests.

Each service is a test suite, and each guarantee a test case. The file shows a problem exactly if the verdict is not ok:

| guarantee | test case |
|---|---|
| held | passed |
| violated | failure |
| undecided, in a run whose verdict is unknown | error |
| undecided otherwise, or not exercised | skipped |

If no guarantee accounts for the verdict, as when a requested fault never ran, one further test case does.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from tenfold.chaos.base.report.markup import one_line
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.report.services import service_of
from tenfold.chaos.selftest.report.violations import explain_violations
from tenfold.cluster.errors import invalid
from tenfold.cluster.grouping import group_by_key

RUN_SUITE = "run"
VERDICT_CASE = "verdict"
UNFINISHED = "the run ended without a verdict; see its output"


class _Outcome(StrEnum):
    """The values are the tags of the elements that mark a test case."""

    PASSED = "system-out"
    FAILURE = "failure"
    ERROR = "error"
    SKIPPED = "skipped"


class _Case(NamedTuple):
    suite: str
    name: str
    outcome: _Outcome
    message: str
    details: Iterable[str] = ()


def begin_junit(path: Path) -> None:
    """Write a file with one error, so that a run that crashes or is killed leaves no earlier pass behind.

    Raises InvalidArgument if the file cannot be written.
    """
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        _write(path, [_Case(RUN_SUITE, VERDICT_CASE, _Outcome.ERROR, UNFINISHED)])
    except OSError as error:
        raise invalid("junit", f"cannot write {path}: {error.strerror}") from None


def write_junit(path: Path, checks: Mapping[str, CheckResult]) -> None:
    """Write the results of runs. The label of each begins the names of its suites, and is empty for a single run."""
    cases = [
        case._replace(suite=f"{label}.{case.suite}") if label else case
        for label, check in checks.items()
        for case in _cases_of(check)
    ]
    _write(path, cases)


def _cases_of(check: CheckResult) -> Iterator[_Case]:
    verdict = check.result.verdict
    stories = {entry.guarantee: [entry.sentence, *entry.steps, entry.faults] for entry in explain_violations(check)}
    outcomes = [_outcome_of(row, verdict) for row in check.guarantees]
    for row, outcome in zip(check.guarantees, outcomes, strict=True):
        message = f"{row.result.replace('-', ' ')}: {row.evidence}"
        yield _Case(service_of(row.name), row.name, outcome, message, stories.get(row.name, ()))
    expected = _Outcome.FAILURE if verdict is Verdict.VIOLATION else _Outcome.ERROR
    if verdict is not Verdict.OK and expected not in outcomes:
        findings = [*check.violations, *check.undecided]
        yield _Case(RUN_SUITE, VERDICT_CASE, expected, ": ".join([verdict, *findings[:1]]), findings)


def _outcome_of(row: Assessment, verdict: Verdict) -> _Outcome:
    if row.result is GuaranteeResult.HELD:
        return _Outcome.PASSED
    if row.result is GuaranteeResult.VIOLATED:
        return _Outcome.FAILURE
    is_open = row.result is GuaranteeResult.UNDECIDED and verdict is Verdict.UNKNOWN
    return _Outcome.ERROR if is_open else _Outcome.SKIPPED


def _write(path: Path, cases: list[_Case]) -> None:
    """XML cannot hold control characters, so `one_line` turns them into escapes."""
    totals = _count(cases)
    del totals["skipped"]  # The schema of Jenkins's xUnit plugin, junit-10.xsd, allows it only on a suite.
    root = ElementTree.Element("testsuites", totals, name="tenfold chaos run")
    for name, members in group_by_key((case.suite, case) for case in cases).items():
        suite = ElementTree.SubElement(root, "testsuite", _count(members), name=one_line(name))
        for case in members:
            element = ElementTree.SubElement(suite, "testcase", classname=one_line(name), name=one_line(case.name))
            mark = ElementTree.SubElement(element, case.outcome.value)
            if case.outcome is not _Outcome.PASSED:
                mark.set("message", one_line(case.message))
            mark.text = "\n".join(map(one_line, case.details or [case.message]))
    ElementTree.indent(root)
    path.write_bytes(ElementTree.tostring(root, encoding="utf-8", xml_declaration=True) + b"\n")


def _count(cases: list[_Case]) -> dict[str, str]:
    counts = Counter(case.outcome for case in cases)
    return {
        "tests": str(len(cases)),
        "failures": str(counts[_Outcome.FAILURE]),
        "errors": str(counts[_Outcome.ERROR]),
        "skipped": str(counts[_Outcome.SKIPPED]),
    }
