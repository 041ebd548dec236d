"""The demo that `tenfold demo` runs: nodes and lock holders are killed under load, and then a ticket shop meets faults.

The first part is a brief form of `tenfold chaos run`. The shop of examples/tickets then runs twice as in
`tenfold chaos test`, first naive and then correct. Each part has a temporary cluster. The shop's starts while the first
part reads its data back, and is reset between its runs. The demo exits with 0 only if the experiment passed, the naive
shop sold a seat twice, and the correct one passed. It needs no terminal.
"""

import asyncio
import textwrap
from contextlib import AsyncExitStack
from pathlib import Path

from tenfold.chaos.base.report.markup import format_duration
from tenfold.chaos.base.report.plots import NO_PLOT
from tenfold.chaos.base.report.terminal import render_text
from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.faults.outages import PowerCut
from tenfold.chaos.selftest import experiment as chaos_run
from tenfold.chaos.selftest.checkers.guarantees import GuaranteeResult
from tenfold.chaos.selftest.checkers.result import CheckResult, describe_writes
from tenfold.chaos.selftest.experiment.forecast import FINISHING_SCHEDULE, HEALING
from tenfold.chaos.selftest.history import History, read_history
from tenfold.chaos.selftest.report.guarantee_table import guarantee_table
from tenfold.chaos.selftest.verdict import CombinedResult
from tenfold.client.cli.layout import terminal_width, wrap_lines
from tenfold.client.cli.output import Exit, note
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.examples.command import EXPERIMENT, find_examples
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.reports import HTML_REPORT, Report
from tenfold.extensions.explorer.chaos_test.runner import run_experiment
from tenfold.extensions.explorer.runtime.clusters import temporary_cluster
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tenfold.extensions.explorer.runtime.warm_up import warm_up
from tenfold.extensions.postgres.engine import programs

DOUBLE_SALE = "was sold twice"
"""What the shop's check prints about a seat with two buyers."""
REASONS_SHOWN_MAX = 3
SHOWN_GUARANTEES = ("kv-durable", "lock-expires")
KILLS = chaos_run.Options(
    nodes=3,
    shards=4,
    duration_s=5.0,
    seed=1,
    rounds=1,
    faults=("kill", PowerCut.name),
    workloads=("kv", "lock", "queue", "stream", "blob"),
    rate=150,
    is_brief=True,
)
WRITE_LABELS = {
    "kv": "writes of keys",
    "lock": "writes under locks",
    "queue": "messages",
    "stream": "records",
    "blob": "writes of blobs",
}
SHOP_PROTOCOLS = ("aws", "edge", "elastic", "redis")
"""The protocols that the shop uses, besides that of its database."""
SHOP_INTRODUCTION = """\
Next is a ticket shop, in which six fans rush for four seats. The shop uses a
gateway with a rate limit, search, a cache, a seat hold that expires, a database
and a payment queue, all served by one local cluster. There are two faults: one
sale reaches the database 4 s late, and the reply to a payment message is lost."""
SEAT_STORES = {
    "postgres": "The shop keeps its seats in Postgres.",
    "dynamodb": "This host has no usable Postgres, so the shop keeps its seats in an item table.",
}


async def run_demo(directory: Path) -> int:
    """Run the demo, write its results to `directory`, and return the exit code."""
    print_line("Tenfold demo: a cluster under faults, and then a program under faults.")
    print_heading("1. Nodes and lock holders are killed under load, and then all nodes lose power")
    store = _choose_seat_store(directory)
    faults_ended = asyncio.Event()
    async with AsyncExitStack() as stack:
        starting = asyncio.create_task(_start_shop_cluster(stack, store, directory / "logs", after=faults_ended))
        try:
            kills = await _run_kills(create_run_directory(directory / "kills", "kills"), faults_ended)
            print_line(f"\n{SHOP_INTRODUCTION}\n{SEAT_STORES[store]}")
            print_heading("2. The naive shop trusts its seat hold, and charges a card for every message")
            cluster = await starting
        finally:
            await cancel_and_wait([starting])
        naive = await _run_shop(cluster, _shop_options(store, "--naive"), directory / "naive")
        if naive.recovery_error:
            return Exit.NEVER_HEALED  # The summary has said why.
        print_heading("3. The correct shop uses a fencing token and an idempotency key")
        _print_indented("emptying the cluster")
        await cluster.reset()
        correct = await _run_shop(cluster, _shop_options(store), directory / "correct")
    print_heading("Result")
    problem = find_cluster_problem(kills.check) or find_problem(naive, correct)
    if problem:
        note(f"error: {problem}")
    else:
        print_line(f"The cluster kept all {kills.check.result.acknowledged} writes that it acknowledged.")
        print_line("The naive shop sold a seat twice. The correct shop survived the same faults.")
        print_line(
            "Next: `tenfold example tickets` copies the shop for you to change, and `tenfold example` lists more."
        )
    print_line("")
    print_line(f"Report of the kills:        {directory / 'kills' / HTML_REPORT}")
    print_line(f"Report of the correct shop: {directory / 'correct' / HTML_REPORT}")
    print_line(f"Report of the naive shop:   {directory / 'naive' / HTML_REPORT}")
    if kills.recovery_error or correct.recovery_error:
        return Exit.NEVER_HEALED
    return Exit.FAILED if problem else Exit.OK


async def _run_kills(directory: Path, faults_ended: asyncio.Event) -> chaos_run.Outcome:
    """Run the experiment that kills nodes and lock holders, write its reports to `directory`, and print its summary."""

    def print_progress(line: str) -> None:
        if line == HEALING:
            faults_ended.set()
        # The HTML report has its charts without matplotlib, and a brief run has nothing to do in that phase.
        if line not in (NO_PLOT, FINISHING_SCHEDULE):
            _print_indented(line)

    outcome = await chaos_run.run(KILLS, directory, print_progress)
    faults_ended.set()  # A cluster that has not recovered is never healed.
    print_line("")
    _print_indented(summarize_kills(read_history(directory / chaos_run.HISTORY), outcome.check))
    return outcome


def summarize_kills(history: History, check: CheckResult) -> str:
    """Return the summary of the first experiment. It names every guarantee that was violated or is undecided."""
    unremarkable = GuaranteeResult.HELD, GuaranteeResult.NOT_EXERCISED
    shown = [row for row in check.guarantees if row.name in SHOWN_GUARANTEES or row.result not in unremarkable]
    held = sum(row.result is GuaranteeResult.HELD for row in check.guarantees if row not in shown)
    figures = {"other guarantees": f"{held} held; the report lists all", **describe_kills(history, check)}
    reasons = [("reason", reason) for reason in [*check.violations, *check.undecided][:REASONS_SHOWN_MAX]]
    lines = [f"{label:<21}{value}" for label, value in [*figures.items(), *reasons]]
    return "\n".join([render_text(guarantee_table(shown)), "", *lines])


def describe_kills(history: History, check: CheckResult) -> dict[str, object]:
    """Return the main figures of the first experiment by their labels."""
    faults = [event.f for event in history.faults if event.type == "ok" and event.joint_fault != PowerCut.name]
    results = check.result.loads if isinstance(check.result, CombinedResult) else {}
    return {
        "kills": f"{faults.count('kill')} of nodes, {faults.count('kill-holder')} of lock holders",
        "power cuts": f"{faults.count(PowerCut.name)} of all nodes",
        **{WRITE_LABELS[name]: describe_writes(result) for name, result in results.items()},
        "acknowledged writes": describe_writes(check.result),
        "longest outage": format_duration(check.result.max_unavailable_ms / 1000),
        "verdict": check.result.verdict,
    }


def find_cluster_problem(check: CheckResult) -> str | None:
    """Return why the first experiment did not pass, or None if it did."""
    findings = [*check.violations, *check.undecided]
    return f"the verdict on the cluster is {check.result.verdict}: {findings[0]}" if findings else None


def find_problem(naive: Outcome, correct: Outcome) -> str | None:
    """Return why the two runs do not show what the demo claims, or None if they do."""
    if naive.failed_step != "check" or DOUBLE_SALE not in naive.failures[0].run.output:
        return f"the naive shop was expected to sell a seat twice, but {naive.reason}"
    if correct.verdict is not Verdict.OK:
        return f"the correct shop was expected to pass, but {correct.reason}"
    return None


def _choose_seat_store(directory: Path) -> str:
    """Return the database that the shop uses, as a value of the shop's variable `SEATS`.

    The shop uses Postgres if it is installed, and otherwise a table of Tenfold's DynamoDB-compatible item store.
    `programs.find` looks for a Postgres that can read the data in `directory`. There is no such data yet, so any
    supported version will do.
    """
    try:
        programs.find(directory)
    except LookupError:
        return "dynamodb"
    return "postgres"


async def _start_shop_cluster(stack: AsyncExitStack, store: str, logs: Path, *, after: asyncio.Event) -> LocalCluster:
    """Start the shop's cluster, which `stack` stops. Any earlier, it would lengthen the first experiment's outages."""
    await after.wait()
    experiment = build_experiment(_shop_options(store), existing_nodes=None)
    cluster = await stack.enter_async_context(temporary_cluster(experiment, logs))
    # The protocols would otherwise start one after the other, each when the shop first connects to it.
    protocols = (*SHOP_PROTOCOLS, "postgres") if store == "postgres" else SHOP_PROTOCOLS
    stack.callback(asyncio.create_task(warm_up(cluster, protocols)).cancel)
    return cluster


def _shop_options(store: str, *arguments: str) -> Options:
    """Return the options of the shop's experiment. `arguments` are passed to the shop's commands."""
    return Options([str(find_examples()["tickets"] / EXPERIMENT), *arguments], env=[f"SEATS={store}"])


async def _run_shop(cluster: LocalCluster, options: Options, directory: Path) -> Outcome:
    """Run the shop's experiment on an empty cluster, write its reports to `directory`, and print its summary."""
    experiment = build_experiment(options, existing_nodes=None)
    outcome = await run_experiment(experiment, cluster, directory, _print_indented)
    report = Report(outcome, directory, options.repeat_command(experiment.seed))
    report.write_files()
    for run in outcome.runs:
        if run.name == "check" and run.exit_code == 0:  # The summary has the output of a failed check.
            _print_indented(run.output.strip())
    _print_indented(report.summary())
    return outcome


def _print_indented(text: str) -> None:
    print_line(textwrap.indent(text, "  "))


def print_heading(text: str) -> None:
    print_line("")
    print_line(text)
    print_line("-" * len(text))


def print_line(line: str) -> None:
    print(wrap_lines(line, terminal_width()), flush=True)
