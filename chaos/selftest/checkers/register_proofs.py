"""Shrinks the operations of a key that is not linearizable to a few that prove it. See `register_model` for terms."""

from __future__ import annotations

from collections.abc import Callable

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.register_model import ABSENT_VERSION, KeyFinding, check_key
from tenfold.chaos.selftest.history import Operation

SHRINK_STEPS_MAX = 50_000
"""The step limit for one attempt to remove operations from a counterexample. An attempt that exceeds it is dropped."""


def shrink_violation(
    operations: list[Operation], finding: KeyFinding, check: Callable[[list[Operation], int], KeyFinding] = check_key
) -> KeyFinding:
    """Return the violation with a small set of operations that proves it.

    `operations` are all operations of one key, and `finding` is the violation that `check` found in them.

    As in delta debugging, ever smaller chunks are removed as long as the rest is still a violation. A chunk may be
    removed only if no remaining operation refers to a value or version that it wrote. Such a removal never turns a
    linearizable history into a violation, so what remains is a proof about the original.
    """
    assert finding.verdict is Verdict.VIOLATION
    # Chunks are removed from the end first. Reads and refused writes are sorted there, because nothing refers to them.
    proof = sorted(operations, key=lambda op: (_has_no_effect(op), op.invoked))
    chunk_size = len(proof)
    while chunk_size:
        length_before = len(proof)
        for end in range(length_before, 0, -chunk_size):
            start = max(0, end - chunk_size)
            rest = proof[:start] + proof[end:]
            if not rest or _is_referenced(proof[start:end], rest):
                continue
            attempt = check(rest, SHRINK_STEPS_MAX)
            if attempt.verdict is Verdict.VIOLATION:
                proof = rest
                finding = attempt
        if chunk_size > 1 or len(proof) == length_before:  # repeat size 1 until it removes nothing
            chunk_size //= 2
    return finding._replace(operations=proof)


def _has_no_effect(operation: Operation) -> bool:
    """Return whether this is a read or a refused compare-and-set."""
    return operation.is_mismatch or not operation.is_write


def _compared_version(cas: Operation) -> int:
    """Return the version that a compare-and-set found if it was refused, or else the one that it expected."""
    version = cas.version if cas.is_mismatch else cas.expected
    return version or ABSENT_VERSION


def _is_referenced(removed: list[Operation], rest: list[Operation]) -> bool:
    """Return whether an operation in `rest` refers to a value or a version that one in `removed` wrote."""
    removed_values = {op.value for op in removed if not _has_no_effect(op)}
    value_by_version = {op.version: op.value for op in (*removed, *rest) if op.type == "ok" and op.version}
    compared_versions = {_compared_version(op) for op in rest if op.f == "cas"} - {ABSENT_VERSION}
    read_values = {op.value for op in rest if op.f == "get" and op.type == "ok"}
    compared_values = {value_by_version.get(version) for version in compared_versions}
    if removed_values & (read_values | compared_values):
        return True
    # A version without a known value may belong to any write of unknown outcome.
    unobserved_values = removed_values - set(value_by_version.values())
    removes_unknown_write = any(op.type == "info" and op.value in unobserved_values for op in removed)
    return removes_unknown_write and bool(compared_versions - value_by_version.keys())
