"""`tenfold sim run --workload FILE.py`: finds the first failing seed, repeats it, shrinks it, and explains it.

The file runs only in worker processes. They have a fixed PYTHONHASHSEED, so that a step may iterate over a set.
"""

import shlex
from collections.abc import Iterator
from itertools import chain, takewhile
from pathlib import Path
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.report.markup import element, format_count, section
from tenfold.chaos.base.run_directory import to_directory_name
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.designs.workload.checker import check_and_draw
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.history import History, parse_history
from tenfold.chaos.selftest.report.experiment_page import build_workload_report
from tenfold.chaos.selftest.report.summary import story_lines
from tenfold.chaos.selftest.sim import case as cases
from tenfold.chaos.selftest.sim.case import Case, JsonObject
from tenfold.chaos.selftest.sim.commands.report import RunReport
from tenfold.chaos.selftest.sim.jobs import Worker, run_cases
from tenfold.chaos.selftest.sim.oracles.failures import FailureKind
from tenfold.chaos.selftest.sim.run import SeedResult
from tenfold.chaos.selftest.sim.shrink import Shrinker
from tenfold.chaos.selftest.workloads.requirements import load_model
from tenfold.client.cli.output import note

RESULTS = Path("build/sim")
SHRINK_TRIES = 40
FAILURES_OF_FILE = (FailureKind.FAILED_ASSERTION, FailureKind.NOT_LINEARIZABLE, FailureKind.WORKLOAD_ERROR)
"""Any other failure is one of the cluster, or of the simulator."""
DOES_NOT_REPEAT = (
    "it did not repeat in a new process, so it was not shrunk; the file depends on something outside the simulation, "
    "such as another file, id(), or a library's state"
)


class Finding(NamedTuple):
    """What a command adds to its `--json` output and to its text."""

    fields: JsonObject
    lines: list[str]


def run_seeds(to_run: Iterator[Case], jobs: int, report: RunReport, page: Path | None) -> Finding:
    """Run cases until one fails, and add them to `report`. `page` is where the page of a single case goes."""
    first = next(to_run)
    load_model(Path(first.options.workload))  # The file of a saved case may have moved.
    to_run = chain([first], to_run)
    last: list[tuple[Case, SeedResult]] = []

    def add(case: Case, result: SeedResult) -> None:
        if not report.has_stopped:  # With several jobs, later seeds may have started already.
            report.has_stopped = _is_failure(result)
            report.add(case, result, is_explained_later=result.failure_kind in FAILURES_OF_FILE)
            last[:] = [(case, result)]

    run_cases(takewhile(lambda _: not report.has_stopped, to_run), jobs, add, is_isolated=True, budget=report.budget)
    case, result = last[0]
    if not result.history:  # The worker has died.
        return Finding({}, [])
    if page is not None:
        _draw(page, case, result, report.command_for(case))
        note(f"wrote {page}; open it in a browser")
    if not report.has_stopped:
        return Finding({}, [])
    if result.verdict is Verdict.UNKNOWN:  # The file has a mistake, and its line is all that the user needs.
        return Finding({}, [*_state_reason(result), f"reproduce with: {report.command_for(case)}"])
    if report.is_replay:
        return Finding({}, _explain(case, result))
    return _shrink_and_save(case, result, directory_for(case, report), verbose=report.is_verbose)


def _is_failure(result: SeedResult) -> bool:
    """Return whether the search ends here. After a seed that was merely undecided, the next may find a violation."""
    return result.failure_kind is not None or result.verdict not in (Verdict.OK, Verdict.UNKNOWN)


def _shrink_and_save(case: Case, result: SeedResult, directory: Path, *, verbose: bool) -> Finding:
    """Shrinking can take minutes, so the failure is first reported and saved as it was found."""
    for line in _state_reason(result):
        note(f"seed {result.seed} before shrinking: {line}")
    options = msgspec.structs.replace(case.options, schedule=case.options.faults())
    saved = _save(
        msgspec.structs.replace(case, options=options, expected=cases.expected_from(result)), result, directory
    )
    if saved.fields:
        note(f"saved it as {saved.fields['case']}")
    with Worker() as worker:
        if worker.run(case).trace_hash != result.trace_hash:
            note(f"warning: seed {result.seed} failed, but {DOES_NOT_REPEAT}")
            return Finding({**saved.fields, "repeats": False}, [*_explain(case, result), *saved.lines])
        note(f"seed {result.seed} repeats in a new process; shrinking it in at most {SHRINK_TRIES} runs")
        shrinker = Shrinker(case, lambda line: note(f"  {line}") if verbose else None, SHRINK_TRIES, worker.run)
        shrunk = shrinker.run()
    saved = _save(shrunk, shrinker.result, directory)
    label = f"The original run had {_describe_size(case, result)}. After shrinking:"
    return Finding({**saved.fields, "repeats": True}, [label, *_explain(shrunk, shrinker.result), *saved.lines])


def directory_for(case: Case, report: RunReport) -> Path:
    if report.out is not None:
        return report.out.path
    return RESULTS / f"{to_directory_name(Path(case.options.workload).stem)}-{case.options.seed}"


def _save(case: Case, result: SeedResult, directory: Path) -> Finding:
    """Write the case, its history and its page, and return where they are."""
    files = {"case": directory / "case.json", "history": directory / "history.jsonl", "page": directory / "report.html"}
    replay = shlex.join(["tenfold", "sim", "run", "--case", str(files["case"])])
    try:
        cases.write(case, files["case"])
        files["history"].write_bytes(result.history)
        _draw(files["page"], case, result, replay)
    except OSError as error:  # The finding matters more than its files.
        note(f"warning: cannot save the case: {error.filename}: {error.strerror}")
        return Finding({}, [])
    lines = [f"history: {files['history']}", f"page: {files['page']}", f"replay with: {replay}"]
    return Finding({**{name: str(path) for name, path in files.items()}, "replay": replay}, lines)


def _read_history(case: Case, result: SeedResult) -> History:
    history = parse_history(result.history.split(b"\n"))
    history.model = load_model(Path(case.options.workload))
    return history


def _check(case: Case, result: SeedResult) -> CheckResult:
    return check_and_draw(_read_history(case, result), Path(case.options.workload))[0]


def _explain(case: Case, result: SeedResult) -> list[str]:
    """Return the failure, the size of the case, and how the failure came about."""
    lines = [*_state_reason(result), f"seed {result.seed} fails with {_describe_size(case, result)}"]
    if result.failure_kind not in FAILURES_OF_FILE:
        return [*lines, "this is a failure of Tenfold, and not of the workload file"]
    return [*lines, *story_lines(_check(case, result))]


def _state_reason(result: SeedResult) -> list[str]:
    return [f"{result.verdict}: {reason.splitlines()[0]}" for reason in result.reasons[:1]]


def _describe_size(case: Case, result: SeedResult) -> str:
    return f"{format_count(case.options.clients, 'client')} and {format_count(result.faults, 'fault')}"


def _draw(path: Path, case: Case, result: SeedResult, command: str) -> None:
    history = _read_history(case, result)
    check, _ = check_and_draw(history, path)
    if result.verdict is Verdict.VIOLATION and not check.violations:  # An oracle has found it inside the nodes.
        check = check.with_findings([Witness(reason) for reason in result.reasons[:1]], [], lost=0)
    elif check.result.verdict != result.verdict:
        check = check.with_findings([], result.reasons[:1], lost=0)
    subject = f"Simulation · workload {Path(case.options.workload).name} · seed {result.seed}"
    replay = section("Replay this run", "The same file gives the same history.", element("pre", command))
    build_workload_report(subject, history, check, replay).write_page(path)
