"""The reference of faults, from their declarations and each protocol's `faults.toml`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from docs.generate.markdown import code_list, paragraph, table
from tenfold.cluster.faults.behaviours import UNIVERSAL_KINDS, Behaviour, faults_file
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.targets import PROTOCOL_NAMES, operations_for

GROUPS = {"all": "all", "reads": "reads of data", "writes": "writes of data"}


def blocks() -> Iterator[str]:
    yield "# Faults"
    yield paragraph(
        """[Faults](../guides/faults.md) and [Endpoint faults](../guides/endpoint-faults.md) explain how to use these. A
        parameter has the same name in Python and in experiment files. The value in parentheses applies if a file leaves
        it out."""
    )
    yield table(("Fault", "Effect", "Parameters", "Targets"), map(_kind_row, Kind))
    on_request = [kind for kind in UNIVERSAL_KINDS if not kind.spec.explored_by_default]
    yield paragraph(
        f"""The sections below list what each protocol has besides {code_list(UNIVERSAL_KINDS)}. A fault hits only a
        request that meets its precondition. Without `--mode`, the operation's first row applies. `chaos explore` tries
        a fault that is marked "on request" only if `--faults` names it, which also holds for {code_list(on_request)}.
        A source is part of the real service's documentation or client, or says why none is needed."""
    )
    for protocol in sorted(PROTOCOL_NAMES):
        file = faults_file(protocol)
        if file.behaviour or file.errors:
            yield f"## {protocol}"
        columns = ("Fault", "Operations", "Precondition", "Effect", "Explored", "Source")
        yield table(columns, map(_behaviour_row, file.behaviour))
        if file.on_request:
            yield paragraph(f"{code_list(file.on_request)} is explored only on request.")
        if file.errors:
            yield paragraph(f"`error --code` also takes these, which are not explored. Source: {file.errors_source}.")
            rows = ((f"`{code}`", _operations(names)) for code, (_, names) in file.errors.items())
            yield table(("Code", "Operations"), rows)


def _kind_row(kind: Kind) -> Sequence[str]:
    protocols = [protocol for protocol in sorted(PROTOCOL_NAMES) if operations_for(kind, protocol)]
    targets = "every protocol" if len(protocols) == len(PROTOCOL_NAMES) else ", ".join(protocols) or "nodes"
    parameters = [
        f"`{parameter.name}` ({parameter.typical})" if parameter.typical else f"`{parameter.name}`"
        for parameter in kind.spec.parameters
    ]
    return f"`{kind}`", kind.spec.summary, ", ".join(parameters), targets


def _behaviour_row(behaviour: Behaviour) -> Sequence[str]:
    words = [behaviour.fault.value]
    words += [f"--{name} {value}" for name, value in (("mode", behaviour.mode), ("code", behaviour.code)) if value]
    if behaviour.applied:
        words.append("--applied")
    operations = _operations(behaviour.operations)
    needs = ", ".join(filter(None, (behaviour.needs, behaviour.legal_if)))
    return f"`{' '.join(words)}`", operations, needs, behaviour.effect, behaviour.explore, behaviour.source


def _operations(names: Sequence[str]) -> str:
    return ", ".join(GROUPS.get(name, f"`{name}`") for name in names)
