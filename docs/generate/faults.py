"""The reference of faults, from their declarations and each protocol's `faults.toml`."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import groupby

from docs.generate.markdown import bullets, code_list, paragraph, table
from tenfold.chaos.nemesis.catalog import FAULTS, NODE_FAULTS
from tenfold.chaos.selftest.sim.faults import schedule
from tenfold.cluster.faults.behaviours import UNIVERSAL_KINDS, Behaviour, faults_file
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.parameters import Parameter
from tenfold.cluster.faults.targets import PROTOCOL_NAMES, operations_for

GROUPS = {"all": "all operations", "reads": "reads", "writes": "writes"}
EXPLORED = {"default": "", "on request": "Explored on request.", "never": "Never explored."}
SHARING_PROTOCOLS_MIN = 3
"""A behaviour that so many protocols have is described once."""


def blocks() -> Iterator[str]:
    yield "# Faults"
    yield paragraph(
        """[Faults](../guides/faults.md) and [Endpoint faults](../guides/endpoint-faults.md) explain how to use these. A
        parameter has the same name in Python and in experiment files. The value in parentheses applies if a file leaves
        it out."""
    )
    yield from _node_blocks()
    yield from _simulator_blocks()
    yield "## Endpoint faults"
    yield table(
        ("Fault", "Effect", "Parameters", "Targets"), (_kind_row(kind) for kind in Kind if kind.spec.at_endpoint)
    )
    on_request = [kind for kind in UNIVERSAL_KINDS if not kind.spec.explored_by_default]
    yield paragraph(
        f"""The sections below list what each protocol has besides {code_list(UNIVERSAL_KINDS)}. Each entry names the
        operations that the fault hits, and in parentheses a precondition that the request must meet. "Reads" and
        "writes" are those of data. Without `--mode`, the operation's first entry applies. A source is part of the real
        service's documentation or client, or says why none is needed. If an effect names none, its source is the API
        reference of the entry's operations."""
    )
    yield paragraph(
        f"""`chaos explore` tries each entry unless it says otherwise. It tries one that is explored on request only if
        `--faults` names it, which also holds for {code_list(on_request)}. It does not try the further codes of
        `error --code`."""
    )
    files = {protocol: faults_file(protocol) for protocol in sorted(PROTOCOL_NAMES)}
    counts = Counter(
        description for file in files.values() for description in dict.fromkeys(map(_description, file.behaviour))
    )
    shared = [description for description, count in counts.items() if count >= SHARING_PROTOCOLS_MIN]
    usual_source = Counter(file.errors_source for file in files.values() if file.errors).most_common(1)[0][0]
    yield paragraph(f"Unless a protocol names a source for its further codes, this is the source: {usual_source}.")
    yield "An entry without an effect has the one that several protocols share:"
    yield bullets(f"`{command}`: {effect}" for command, effect in shared)
    for protocol, file in files.items():
        if file.behaviour or file.errors:
            yield f"## {protocol}"
        yield bullets(_behaviour_items(file.behaviour, shared))
        if file.on_request:
            yield paragraph(f"{code_list(file.on_request)} is explored only on request.")
        if file.errors:
            source = "" if file.errors_source == usual_source else f"Source: {file.errors_source}."
            yield paragraph(f"`error --code` also takes these. {source}")
            codes_by_operations: dict[str, list[str]] = {}
            for code, (_, names) in file.errors.items():
                codes_by_operations.setdefault(_shortest_list(names, protocol), []).append(code)
            yield bullets(f"{code_list(codes)} on {operations}" for operations, codes in codes_by_operations.items())


def _kind_row(kind: Kind) -> Sequence[str]:
    protocols = [protocol for protocol in sorted(PROTOCOL_NAMES) if operations_for(kind, protocol)]
    others = sorted(set(PROTOCOL_NAMES).difference(protocols))
    targets = ", ".join(protocols)
    if len(others) < len(protocols) / 2:
        targets = f"every protocol except {', '.join(others)}" if others else "every protocol"
    return f"`{kind}`", kind.spec.summary, _parameters(kind.spec.parameters), targets


def _parameters(parameters: Sequence[Parameter]) -> str:
    return ", ".join(
        f"`{parameter.name}` ({parameter.typical})" if parameter.typical else f"`{parameter.name}`"
        for parameter in parameters
    )


def _first_line(documented: object) -> str:
    return (documented.__doc__ or "").partition("\n")[0]


def _node_blocks() -> Iterator[str]:
    yield "## Faults of nodes"
    yield paragraph("`chaos run`, `chaos test` and `sim run` take these, in `--faults` and in a timeline.")
    rows = (
        (f"`{name}`", fault.__doc__ or fault.meaning, _parameters(fault.parameters))
        for name, fault in NODE_FAULTS.items()
    )
    yield table(("Fault", "Effect", "Parameters"), rows)
    yield paragraph("`chaos run --faults` injects some of them in several forms, which its reports name:")
    forms = (form for fault in NODE_FAULTS.values() for form in fault.forms() if form.name != fault.name)
    yield table(("Form", "What happened"), ((f"`{form.name}`", form.meaning) for form in forms))
    for name, fault in FAULTS.items():
        if name not in NODE_FAULTS and fault.rounds is None:
            yield paragraph(f"`{name}`: {_first_line(fault)}")
    yield "## Rounds"
    yield paragraph("`chaos run --faults` repeats these sequences, on a temporary cluster only.")
    rounds = ((f"`{name}`", _first_line(fault.rounds)) for name, fault in FAULTS.items() if fault.rounds)
    yield table(("Fault", "What it does"), rounds)


def _simulator_blocks() -> Iterator[str]:
    yield "## Random faults of the simulator"
    yield paragraph("`sim run --faults` draws these. Any other fault of nodes hits a leader, and is in no group.")
    items_by_groups: dict[str, list[str]] = {}
    for kind in schedule.OWN_KINDS:
        groups = code_list(group for group, kinds in schedule.GROUPS.items() if kind.name in kinds and group != "all")
        items_by_groups.setdefault(groups, []).append(f"`{kind.name}`: {_first_line(kind.handler)}")
    for groups, items in items_by_groups.items():
        yield f"These are in {groups or 'no group'}:"
        yield bullets(items)


def _description(behaviour: Behaviour) -> tuple[str, str]:
    """Return the arguments of `tenfold fault` that choose a behaviour, and its effect and source."""
    words = [behaviour.fault.value]
    words += [f"--{name} {value}" for name, value in (("mode", behaviour.mode), ("code", behaviour.code)) if value]
    if behaviour.applied:
        words.append("--applied")
    return " ".join(words), f"{behaviour.effect} Source: {behaviour.source}."


def _behaviour_items(behaviours: Sequence[Behaviour], shared: Collection[tuple[str, str]]) -> Iterator[str]:
    """Yield the entries of a protocol. Neighbours that differ only in their arguments become one."""

    def details(behaviour: Behaviour) -> str:
        needs = ", ".join(filter(None, (behaviour.needs, behaviour.legal_if)))
        description = _description(behaviour)
        own_reference = f"Source: API reference, {code_list(behaviour.operations)}."
        effect = "" if description in shared else description[1].removesuffix(own_reference)
        return f"{_operations(behaviour.operations)}{needs and f' ({needs})'}. {effect} {EXPLORED[behaviour.explore]}"

    for text, neighbours in groupby(behaviours, details):
        yield f"{_alternatives(_description(behaviour)[0] for behaviour in neighbours)} on {text}"


def _alternatives(commands: Iterable[str]) -> str:
    """Return the commands as code. Those that differ only in their last word become one, as in `a --mode b|c`."""
    parts = (command.rpartition(" ") for command in commands)
    return code_list(
        start + "|".join(last for *_, last in group) for start, group in groupby(parts, lambda part: part[0] + part[1])
    )


def _shortest_list(names: Sequence[str], protocol: str) -> str:
    """Return the operations of an error code, or those that lack it if they are far fewer."""
    others = [name for name in operations_for(Kind.ERROR, protocol) if name not in names]
    if others and GROUPS.keys().isdisjoint([*names, *others]) and len(others) < len(names) / 2:
        return f"{GROUPS['all']} except {_operations(others)}"
    return _operations(names)


def _operations(names: Sequence[str]) -> str:
    return ", ".join(GROUPS.get(name, f"`{name}`") for name in names)
