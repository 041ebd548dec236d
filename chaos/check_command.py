"""The two jobs of `tenfold chaos check`: the history of an experiment, and the history file of another program.

An experiment's history begins with a header, which names its workloads and thus its checkers. The other kind has no
header, and is checked against the model that the user names.
"""

import re
from pathlib import Path

from tenfold.chaos.base.report.clock import counting_from
from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.designs.models.check import Limits, ModelCheck
from tenfold.chaos.designs.models.file_check import check_file
from tenfold.chaos.designs.models.file_report import FileReport
from tenfold.chaos.designs.models.history_file import parse_history_file
from tenfold.chaos.designs.models.loading import BUILT_IN, find_model
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.groups import GROUPS, check_groups
from tenfold.chaos.selftest.history import History, HistoryError
from tenfold.chaos.selftest.report.experiment_page import build_report, build_workload_report
from tenfold.chaos.selftest.verdict import EXIT_CODES, check_history, workload_names
from tenfold.chaos.selftest.workloads.registry import is_workload_file
from tenfold.chaos.watch.verdict import check_watch
from tenfold.client.cli.output import Output, note
from tenfold.cluster.errors import invalid

HEADER = re.compile(rb'[^\n]*"history"\s*:\s*"tenfold"')
MODEL_MISSING = f"name a model with --model: {', '.join(BUILT_IN)} or FILE.py"


def is_of_experiment(content: bytes, model: str | None) -> bool:
    """Return whether to read a file as an experiment's history. Without a model, a broken file is taken for one."""
    if HEADER.match(content) or model is not None:
        return bool(HEADER.match(content))
    try:
        return not parse_history_file(content).operations
    except HistoryError:
        return True


def prepare_page(page: Path, history: Path) -> None:
    """Create the page's directory. Raises InvalidArgument if the page would replace something else, and OSError."""
    if page.is_dir() or (page.exists() and page.samefile(history)):
        raise invalid("page", f"{page} is {'a directory' if page.is_dir() else 'the history'}; name an HTML file")
    page.parent.mkdir(parents=True, exist_ok=True)


def check_experiment(history: History, path: Path, model: str | None, page: Path | None) -> CheckResult:
    """Check the history that was read from `path`. Raises InvalidArgument, HistoryError and OSError."""
    is_of_file = any(map(is_workload_file, workload_names(history.header)))
    if model is not None:
        if not is_of_file:
            raise invalid("model", f"{path} is the history of built-in workloads, which have their own checkers")
        history.model = find_model(model)
    if GROUPS in history.header.options:
        if page is not None:
            raise invalid("page", f"{path} only lists the groups of a run; pass the history of one group")
        return check_groups(history.header, path)
    check = check_watch(history, path) if history.header.is_of_watcher else check_history(history, path)
    if page is not None:
        with counting_from(check.zero_s):
            if is_of_file:
                subject = f"Workload {', '.join(workload_names(history.header))} · seed {history.header.seed}"
                build_workload_report(subject, history, check).write_page(page)
            else:
                build_report(history, check, ClusterTimeline()).write_page(page)
    return check


def check_other_program(
    content: bytes, path: Path, model: str | None, limits: Limits, page: Path | None, output: Output
) -> int:
    """Check and report a file without a header, and return the exit code. Raises like `check_experiment`."""
    if model is None and page is None:
        raise invalid("model", f"{path} has no header of an experiment; {MODEL_MISSING}")
    history = parse_history_file(content)
    if model is None:
        check, notes = ModelCheck(undecided=[f"the history was only drawn; {MODEL_MISSING}"]), list[str]()
    else:
        check, notes = check_file(find_model(model), history, limits)
    report = FileReport(path, model or "", history, check, notes)
    if page is not None:
        report.write_page(page)
    output.report(report.to_document(page), report.to_text(page))
    if report.reasons:
        note(f"error: verdict {check.verdict}: {report.reasons[0]}")
    return EXIT_CODES[check.verdict]
