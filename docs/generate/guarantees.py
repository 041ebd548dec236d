"""The reference of guarantees, from their definitions beside the workloads."""

from collections.abc import Iterable, Iterator, Mapping

from docs.generate.markdown import bullets, code_list, paragraph, table
from tenfold.chaos.selftest.checkers.cluster import CLUSTER_GUARANTEES
from tenfold.chaos.selftest.checkers.dependency_graph import Isolation
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.list_append import isolation_guarantee
from tenfold.chaos.selftest.service import CORE_SERVICES, scenarios_of
from tenfold.chaos.selftest.verdict import guarantees_of
from tenfold.chaos.selftest.workloads.registry import load_modules

HEADINGS_BY_WORKLOAD = {
    "kv": "Keys",
    "lock": "Locks",
    "queue": "Queues",
    "stream": "Streams",
    "blob": "Blobs",
    "redis": "Cache",
}
"""The workloads whose guarantees each have a planted bug."""

APPEND_WORKLOADS = [name for name in load_modules("workload") if name.startswith("append")]

USUAL_FAULTS = "kill"
"""The faults under which most planted bugs show. The tables name only others."""

STREAM_TERMS = paragraph(
    """The first four are also guarantees of queues. For a stream, and for Kafka and Kinesis, a *message* is a record,
    and a consumer *acknowledges* it by committing its offset. Each consumer group gets every record."""
)


class FirstUses:
    """The guarantee with which each promise and each occasion is stated. Later ones refer to it."""

    def __init__(self) -> None:
        self._names_by_text: dict[str, str] = {}

    def promise_and_occasion(self, name: str, guarantee: Guarantee) -> tuple[str, str]:
        return self._state_once(name, guarantee.promise), self._state_once(name, guarantee.occasion)

    def _state_once(self, name: str, text: str) -> str:
        service = name.partition("-")[0]
        first = self._names_by_text.setdefault(text.replace(f"`{service}-", "`"), name)
        return text if first == name else f"As for `{first}`."


def _planted_table(guarantees: Mapping[str, Guarantee], first_uses: FirstUses) -> str:
    rows = []
    for name, guarantee in guarantees.items():
        faults = "" if guarantee.faults == USUAL_FAULTS else f"--faults {guarantee.faults} "
        rows.append(
            (f"`{name}`", *first_uses.promise_and_occasion(name, guarantee), f"`{faults}--bug {guarantee.bug}`")
        )
    return table(("Guarantee", "Promise", "Occasion", "To break it"), rows)


def _merge(rows: Iterable[tuple[str, str]], separator: str) -> list[tuple[str, str]]:
    """Return the rows of a table with two columns, of which those with the same second cell have become one."""
    names_by_text: dict[str, list[str]] = {}
    for name, text in rows:
        names_by_text.setdefault(text, []).append(name)
    return [(separator.join(names), text) for text, names in names_by_text.items()]


def _only_on_real_processes() -> Iterator[str]:
    yield "## In the simulator"
    yield paragraph(
        """[`tenfold sim run --workload SERVICE`](../guides/simulator.md#guarantees) checks the guarantees above under
        the same names. The service of `redis` is `cache`. These guarantees and journeys need real processes,
        as do [some planted bugs](../internals/simulator.md#planted-bugs):"""
    )
    rows = [(f"`{name}`", own.needs_processes) for name, own in guarantees_of(HEADINGS_BY_WORKLOAD).items()]
    rows += [
        (f"`{scenario.name}`, only `{scenario.function.__name__}`", scenario.needs_processes)
        for scenario in scenarios_of(CORE_SERVICES)
        if scenario.needs_processes
    ]
    yield table(("Guarantees", "Reason"), _merge((row for row in rows if row[1]), "; "))


def blocks() -> Iterator[str]:
    yield "# Guarantees"
    yield paragraph(
        f"""[`tenfold chaos run`](../guides/chaos.md#guarantees) reports a result for each of these guarantees. The
        *occasion* is the situation in which a faulty cluster would break a guarantee. "As for" refers to the text of
        another guarantee, applied to this one's service. To see a check fail, add the
        options in the last column, which plant a bug in the temporary cluster. Unless they name faults, also add
        `--faults {USUAL_FAULTS}`:"""
    )
    yield "```sh\ntenfold chaos run --workload kv --nodes 3 --duration 15s --faults kill --bug commits-alone\n```"
    yield "## The cluster"
    yield paragraph(
        """Every run checks these guarantees, whatever its workloads. `--require cluster` requires them, except
        `nodes-clean`."""
    )
    first_uses = FirstUses()
    yield _planted_table(CLUSTER_GUARANTEES, first_uses)
    modules = load_modules("workload")
    for workload, heading in HEADINGS_BY_WORKLOAD.items():
        yield f"## {heading}"
        yield f"`--workload {workload}` checks these guarantees."
        if workload == "stream":
            yield STREAM_TERMS
        yield _planted_table(guarantees_of([workload]), first_uses)
        if promises := modules[workload].WORKLOAD.not_checked:
            yield "`chaos run` does not check these promises:"
            yield bullets(promises)
    yield from _only_on_real_processes()
    yield "## Transactions"
    yield paragraph(
        f"Each of these workloads checks the isolation of one API. The occasion is the same for all. "
        f"{isolation_guarantee(Isolation.SNAPSHOT).occasion}"
    )
    isolated = {name: guarantee for name, guarantee in guarantees_of(APPEND_WORKLOADS).items() if guarantee.bug}
    for promise in dict.fromkeys(guarantee.promise for guarantee in isolated.values()):
        yield promise
        rows = ((f"`{name}`", f"`--bug {entry.bug}`") for name, entry in isolated.items() if entry.promise == promise)
        yield table(("Guarantee", "To break it"), rows)
    yield "## Other workloads"
    yield paragraph(
        """`sqs`, `kafka`, `s3` and `jobs` also run the [probes](../internals/chaos.md#staged-failovers) of the service
        that they use, and report those under the names above."""
    )
    listed = guarantees_of(HEADINGS_BY_WORKLOAD) | isolated
    others = {name: guarantee for name, guarantee in guarantees_of(modules).items() if name not in listed}
    names_by_definition: dict[tuple[str, str], list[str]] = {}
    for name, guarantee in others.items():
        names_by_definition.setdefault((guarantee.promise, guarantee.occasion), []).append(name)
    yield table(
        ("Guarantees", "Promise", "Occasion"),
        [
            (code_list(names), *first_uses.promise_and_occasion(names[0], others[names[0]]))
            for names in names_by_definition.values()
        ],
    )
