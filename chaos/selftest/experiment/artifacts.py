"""The files that an experiment leaves in its directory.

OUT/options.json    the options, including the seed
OUT/history.jsonl   every operation and every fault
OUT/report.html     the verdict for people, with charts
OUT/report.md       the verdict as text, with its plots beside it
OUT/logs/           the nodes' logs
OUT/cluster/        the nodes' directories; deleted if the verdict is ok
OUT/cluster.txt     how to start that cluster again

CI jobs publish this directory, so it contains no key or password.
"""

import shlex
import shutil
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import msgspec

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.selftest.checkers.result import CheckResult, Progress
from tenfold.chaos.selftest.checkers.settings import describe_layout
from tenfold.chaos.selftest.experiment.forecast import CHECKING
from tenfold.chaos.selftest.experiment.options import Options
from tenfold.chaos.selftest.history import (
    History,
    read_history,
)
from tenfold.chaos.selftest.report.experiment_page import REPORT as REPORT
from tenfold.chaos.selftest.report.experiment_page import repeat_command, write_reports
from tenfold.chaos.selftest.verdict import check_history, workload_names
from tenfold.chaos.selftest.workloads.registry import is_workload_file
from tenfold.chaos.selftest.workloads.requirements import load_model
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.layout import MASTER_KEYS, Layout
from tenfold.cluster.local.node_log import copy_log

HISTORY = "history.jsonl"
LOGS = "logs"
CLUSTER_DIRECTORY = "cluster"
CLUSTER_NOTE = "cluster.txt"
RESTART_ADVICE = """The folder `cluster` has the data of the nodes, without the cluster's password and keys.
To inspect it, run this here. The cluster gets a new password.

    tenfold up --dir cluster
"""
KEYS_ADVICE = """
Encrypted objects also need the master keys, which are in a temporary directory of the host that ran the experiment.
Copy them back before you start the cluster:

    cp {path} cluster/
"""


def write_options(options: Options, directory: Path) -> None:
    (directory / "options.json").write_bytes(msgspec.json.format(msgspec.json.encode(options)) + b"\n")


async def describe_cluster(cluster: ClusterHandle) -> dict[str, object]:
    """Return the nodes, the replicas of each shard and the election timeout, for the header of a history."""
    return describe_layout(await cluster.shard_map(), cluster.nodes)


def read_checkable_history(path: Path) -> History:
    """Read a history, with the model of its workload file if it has one. Raises HistoryError and OSError."""
    history = read_history(path)
    for name in filter(is_workload_file, workload_names(history.header)):
        with suppress(TenfoldError):  # The checker then reports that it lacks the model.
            history.model = load_model(Path(name))
    return history


def check_run(directory: Path, progress: Progress, timeline: ClusterTimeline) -> CheckResult:
    """Check the history in `directory`, and write the reports beside it."""
    path = directory / HISTORY
    progress(CHECKING)
    history = read_checkable_history(path)
    check = check_history(history, path)
    write_reports(directory, history, check, timeline, progress)
    return replace(check, figures=[*check.figures, ("replay", repeat_command(history.header))])


def keep_logs(cluster_directory: Path, into: Path) -> None:
    """Copy the logs of all nodes from the cluster's directory, if it exists, to the directory `into`."""
    layout = Layout(cluster_directory)
    if layout.exists():
        for node in layout.read().names:
            keep_log(layout, node, into)


def remove_secrets(directory: Path) -> None:
    """Take the password and the master keys out of the stopped cluster that a run has kept in `directory`, if any."""
    layout = Layout(directory / CLUSTER_DIRECTORY)
    if not layout.root.is_dir():
        return
    layout.forget_protocols()
    advice = RESTART_ADVICE
    keys = layout.root / MASTER_KEYS
    with suppress(OSError):  # If there are keys that cannot be saved elsewhere, they are deleted all the same.
        if keys.exists():
            saved = shutil.copy(keys, tempfile.mkdtemp(prefix="tenfold-keys-"))
            advice += KEYS_ADVICE.format(path=shlex.quote(str(saved)))
    for path in layout.root.glob(f"{MASTER_KEYS}*"):  # A killed node may have left a temporary copy.
        path.unlink()
    (directory / CLUSTER_NOTE).write_text(advice)


def keep_log(layout: Layout, node: str, into: Path) -> None:
    """Copy the log of one node, and the logs of its child processes such as Postgres, to the directory `into`."""
    into.mkdir(exist_ok=True)
    copy_log(layout.log_path(node), into / f"{node}.log")
    for log in layout.node_directory(node).glob("*/*.log"):
        if log.stem == log.parent.name:  # a text log is named after its folder; other `.log` files are binary
            shutil.copyfile(log, into / f"{node}-{log.name}")
