"""Compare the final data of a run with that of the clean runs, after Sieve (Sun et al., OSDI 2022).

Whatever varies among the clean runs is masked, and is compared only by its type. Records whose keys differ only in
masked parts form a group, which is compared as a multiset. A second order with a new UUID is therefore one record too
many. This module states facts about each difference, and `judge.py` decides which differences count.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.chaos.programs.explore.excuses import Excuse, Rule
from tenfold.chaos.programs.explore.masking import Group, Groups, Masks, Precision, Row, to_text, type_of
from tenfold.chaos.programs.gating.ids_and_times import mask_ids
from tenfold.client.dump import Contract, Record

VALUE_CHARACTERS_MAX = 120
EXAMPLE_CHARACTERS_MAX = 50

Dump = Sequence[Record]
Precisions = dict[str, Precision]
"""By the path of a field. One that is not listed is compared exactly."""


class Change(StrEnum):
    MISSING = "missing"
    DOUBLED = "doubled"
    EXTRA = "extra"
    CHANGED = "changed"


@dataclass(frozen=True)
class Difference:
    """One way in which the data differs. `text` is a clause that describes it."""

    change: Change
    place: str
    """`SERVICE:RESOURCE/KEY.FIELD` with ids masked. As a pattern for `--ignore`, it matches this difference."""
    text: str
    record: Record
    signature: Hashable
    """Equal for the same difference in another run, whatever its random values are."""
    is_whole_record: bool = False
    """Whether a record is present or absent, rather than wrong."""
    is_number: bool = False
    is_overshoot: bool = False
    """Whether a number is not between its values after the setup and after a clean run."""
    is_reordering: bool = False
    is_identical_copy: bool = False
    """Whether another record of the run has this very content, and nothing else of its group differs."""
    has_random_value: bool = False
    is_unreferenced: bool = False
    """Whether no other record contains its random key, although one does for each such record of a clean run."""
    is_in_serial_order: bool = False
    """Whether a run in which one process started late has the same data here."""

    @property
    def is_surplus(self) -> bool:
        """Whether something was done too often, which no further work repairs."""
        return self.change in (Change.DOUBLED, Change.EXTRA) or self.is_overshoot

    @property
    def is_shortfall(self) -> bool:
        """Whether something was done too seldom."""
        return self.change is Change.MISSING or (self.is_number and not self.is_overshoot)


class Baseline:
    """What the clean runs agree on.

    The `reordered` dumps are those of runs in which one process started late. They show which values depend on the
    order of the processes, but they never hide a group: one with another number of records must equal theirs.
    A pattern of `ignored` leaves out the data whose place, resource, key or field it matches.
    """

    def __init__(
        self,
        dumps: Sequence[Dump],
        ignored: Sequence[str] = (),
        *,
        now_s: float,
        reordered: Sequence[Dump] = (),
        initial: Dump = (),
    ) -> None:
        self._masks = Masks(dumps, ignored, now_s)
        self._runs = [self._masks.group(dump) for dump in dumps]
        self._reordered = [self._masks.group(dump) for dump in reordered]
        self._initial = self._masks.group(initial)
        self._unstable: set[Group] = set()
        self._strict: dict[Group, Precisions] = {}  # by the clean runs alone
        self._loose: dict[Group, Precisions] = {}
        self._samples: dict[Group, list[list[Row]]] = {}  # from the runs that agree on the number of records
        self.masked: list[Excuse] = []
        """What is not compared in full, because it varies without faults."""
        self.varying: list[tuple[Record, Excuse]] = []
        """An example of each record that varies in more than order, times and ids, with its entry of `masked`."""
        for group in sorted({group for run in self._runs for group in run}):
            self._learn(group)

    def _learn(self, group: Group) -> None:
        clean = [run.get(group, []) for run in self._runs]
        if len(counts := sorted({len(rows) for rows in clean})) > 1:
            self._unstable.add(group)
            evidence = f"the clean runs have from {counts[0]:,} to {format_count(counts[-1], 'record')} there"
            self.masked.append(Excuse(Rule.VARIES, f"{_place(group)} is not compared", evidence, _place(group)))
            self.varying.append((max(clean, key=len)[0].record, self.masked[-1]))
            return
        others = (run.get(group, []) for run in self._reordered)
        samples = self._samples[group] = [*clean, *(rows for rows in others if len(rows) == counts[0])]
        paths = sorted({path for rows in samples for row in rows for path in row.fields})
        self._strict[group] = {path: self._masks.choose_precision(clean, path) for path in paths}
        self._loose[group] = {path: self._masks.choose_precision(samples, path) for path in paths}
        for path, precision in self._loose[group].items():
            if precision is not Precision.EXACT and (examples := _varying_values(samples, path)):
                is_clean = precision is self._strict[group][path]
                runs = "the clean runs have" if is_clean else "depending on which process goes first, it is"
                place = _place(group, path)
                rule = Rule.VARIES if is_clean else Rule.DEPENDS_ON_ORDER
                self.masked.append(Excuse(rule, f"{place} is compared {precision.value}", f"{runs} {examples}", place))
                if self._varies_beyond_ids(samples, path):
                    self.varying.append((samples[0][0].record, self.masked[-1]))

    def _varies_beyond_ids(self, samples: Sequence[list[Row]], path: str) -> bool:
        first, *others = (
            Counter(self._masks.without_random(value) for row in rows for value in row.fields.get(path, ()))
            for rows in samples
        )
        return any(values != first for values in others)

    def mask_name(self, name: str) -> str:
        """Return the same text for all names that differ only in numbers, ids and random words."""
        return mask_ids(self._masks.mask_name(name))

    def compare(self, dump: Dump) -> list[Difference]:
        """Return how a run's data differs from that of the clean runs."""
        actual = self._masks.group(dump)
        differences = []
        for group in sorted((actual.keys() | self._loose.keys()) - self._unstable):
            expected, rows = self._runs[0].get(group, []), actual.get(group, [])
            if len(rows) == len(expected):
                differences += self._compare_fields(group, expected, rows) or self._compare_expiry(group, rows)
            else:
                is_serial = any(self._matches(group, run.get(group, []), rows) for run in self._reordered)
                counted = self._compare_counts(group, expected, actual)
                differences += [replace(difference, is_in_serial_order=is_serial) for difference in counted]
        return differences

    # -- records -------------------------------------------------------------------------------------------------------

    def _identity(self, precisions: Precisions, row: Row) -> frozenset[tuple[str, tuple[str, ...]]]:
        """Return what is compared of a row."""
        views = {path: self._masks.view(precisions.get(path, Precision.EXACT), row, path) for path in row.fields}
        return frozenset((path, view) for path, view in views.items() if view)

    def _unmatched(self, precisions: Precisions, rows: list[Row], others: list[Row]) -> list[Row]:
        """Return the rows that have no counterpart in `others`. Of equal rows, these are the last ones."""
        available = Counter(self._identity(precisions, row) for row in others)
        unmatched = []
        for row in rows:
            identity = self._identity(precisions, row)
            available[identity] -= 1
            if available[identity] < 0:
                unmatched.append(row)
        return unmatched

    def _surplus(self, group: Group, rows: list[Row], others: list[Row]) -> list[Row]:
        """Like `_unmatched`, but rows are paired by their full content first, so that the odd one is left over."""
        strict = self._strict.get(group, {})
        ours, theirs = self._unmatched(strict, rows, others), self._unmatched(strict, others, rows)
        return self._unmatched(self._loose.get(group, {}), ours, theirs)

    def _matches(self, group: Group, sample: list[Row], rows: list[Row]) -> bool:
        """Return whether rows equal those of one run. Without a clean run's rows, any value may be a random one."""
        precisions = self._strict.get(group) or {path: Precision.TYPES for row in sample for path in row.fields}
        return len(rows) == len(sample) and not self._unmatched(precisions, rows, sample)

    def _compare_counts(self, group: Group, expected: list[Row], actual: Groups) -> list[Difference]:
        """Describe a group that has too few or too many records, with one difference for each kind of record."""
        rows = actual.get(group, [])
        orphans = self._orphans(group, actual)
        missing = self._surplus(group, expected, rows)
        surplus = self._surplus(group, sorted(rows, key=lambda row: row in orphans), expected)
        lacking = [self._describe_record(group, Change.MISSING, "lacks", row) for row in missing]
        extra = []
        for row in surplus:
            if self._unmatched(self._strict.get(group, {}), [row], expected):
                difference = self._describe_record(group, Change.EXTRA, "has the extra record", row)
            elif row.record.key and sum(other.record.key == row.record.key for other in rows) == 1:
                difference = self._describe_record(group, Change.DOUBLED, "has another copy under a new key,", row)
            else:
                difference = self._describe_record(group, Change.DOUBLED, "has another copy of", row)
                is_identical = not missing and _count_distinct(rows) == _count_distinct(expected)
                difference = replace(difference, is_identical_copy=is_identical)
            extra.append(replace(difference, is_unreferenced=row in orphans))
        ordered = [*lacking, *extra] if len(rows) < len(expected) else [*extra, *lacking]
        first, *others = {(entry.signature, entry.is_unreferenced): entry for entry in ordered}.values()
        if expected and len(expected) + len(rows) > 1:
            first = replace(
                first, text=f"{first.text} ({format_count(len(rows), 'record')} instead of {len(expected):,})"
            )
        return [first, *others]

    def _describe_record(self, group: Group, change: Change, verb: str, row: Row) -> Difference:
        record = row.record
        content = " = ".join(filter(None, (record.key, shorten(to_text(record.value), VALUE_CHARACTERS_MAX))))
        precisions = self._strict.get(group, {})
        fields = sorted(
            (path, *map(self._masks.without_random, view)) for path, view in self._identity(precisions, row)
        )
        return Difference(
            change,
            _place(group),
            f"{_container(record)} {verb} {content}",
            record,
            (change, group, tuple(fields)),
            is_whole_record=True,
            has_random_value=Precision.TYPES in precisions.values(),
        )

    def _orphans(self, group: Group, actual: Groups) -> list[Row]:
        """Return the rows whose random key no other record contains, if a clean run has none of those."""
        clean = self._runs[0]
        if group not in clean or self._masks.unreferenced(group, clean) != []:
            return []
        return self._masks.unreferenced(group, actual) or []

    def _compare_expiry(self, group: Group, rows: list[Row]) -> list[Difference]:
        """Describe a record that has lost or gained an expiry, if the clean runs agree on that."""
        expected = {row.record.contract is Contract.EPHEMERAL for sample in self._samples[group] for row in sample}
        for record, _ in rows:
            if (expires := record.contract is Contract.EPHEMERAL) not in expected:
                change = "expires instead of staying" if expires else "stays instead of expiring"
                text = f"{_container(record)}/{record.key} {change}"
                return [Difference(Change.CHANGED, _place(group), text, record, (group, change))]
        return []

    # -- fields --------------------------------------------------------------------------------------------------------

    def _compare_fields(self, group: Group, expected: list[Row], rows: list[Row]) -> list[Difference]:
        """Describe the fields that differ in a group with the right number of records."""
        paths = sorted({path for row in (*expected, *rows) for path in row.fields})
        if differences := list(filter(None, (self._compare_field(group, path, expected, rows) for path in paths))):
            return differences
        rows_are_stable = not any(self._surplus(group, sample, expected) for sample in self._samples[group])
        if rows_are_stable and (mixed := self._surplus(group, rows, expected)):
            record = mixed[0].record
            content = shorten(to_text(record.value), VALUE_CHARACTERS_MAX)
            text = f"{_container(record)} has {content}, which mixes the values of several records"
            return [Difference(Change.CHANGED, _place(group), text, record, (group, "mixed"))]
        return []

    def _compare_field(self, group: Group, path: str, expected: list[Row], rows: list[Row]) -> Difference | None:
        precision = self._loose[group].get(path, Precision.EXACT)
        if precision is Precision.SOME_TYPE:
            return self._compare_types(group, path, expected[0], rows)
        odd_rows = self._masks.odd_rows(precision, path, rows, expected)
        if not odd_rows:
            return None
        row, wanted = odd_rows[0], self._masks.odd_rows(precision, path, expected, rows)[0]
        before, after = self._masks.view(precision, wanted, path), self._masks.view(precision, row, path)
        change, clause = _describe_values(before, after)
        return Difference(
            change,
            _place(group, path),
            _describe_field(row.record, path, clause),
            row.record,
            (group, path, before, tuple(map(self._masks.without_random, after)), len(odd_rows)),
            is_number=_as_number(after) is not None,
            is_overshoot=self._is_overshoot(group, path, before, after),
            is_reordering=not self._masks.odd_rows(Precision.UNORDERED, path, rows, expected),
        )

    def _compare_types(self, group: Group, path: str, wanted: Row, rows: list[Row]) -> Difference | None:
        """Describe a field whose type or presence varies, if it has a type that it never has without faults."""

        def types(row: Row) -> set[str]:
            return set(map(type_of, row.fields.get(path, ()))) or {"absent"}

        known = {name for sample in self._samples[group] for row in sample for name in types(row)}
        for row in rows:
            if unknown := types(row) - known:
                text = _describe_field(row.record, path, f"is {min(unknown)} instead of {min(types(wanted))}")
                return Difference(Change.CHANGED, _place(group, path), text, row.record, (group, path, min(unknown)))
        return None

    def _is_overshoot(self, group: Group, path: str, before: tuple[str, ...], after: tuple[str, ...]) -> bool:
        goal, value = _as_number(before), _as_number(after)
        if goal is None or value is None:
            return False
        initial_rows = self._initial.get(group, [])
        start = _as_number(initial_rows[0].fields.get(path, ())) if len(initial_rows) == 1 else None
        low, high = sorted((start or 0.0, goal))
        # A number that goes down and up again, such as a count of open jobs, has no direction to overshoot in.
        return low != high and not low <= value <= high


def _as_number(values: Sequence[str]) -> float | None:
    try:
        return float(values[0].strip('"')) if len(values) == 1 else None
    except ValueError:
        return None


def _varying_values(samples: Sequence[list[Row]], path: str) -> str:
    """Return two contents of a field from different runs, or "" if all have the same."""
    columns = [sorted(", ".join(row.fields.get(path, ["nothing"])) for row in rows) for rows in samples]
    pairs = (pair for column in columns for pair in zip(columns[0], column, strict=True) if pair[0] != pair[1])
    return " or ".join(shorten(value, EXAMPLE_CHARACTERS_MAX) for value in next(pairs, ()))


def _count_distinct(rows: list[Row]) -> int:
    return len({to_text(row.record.value) for row in rows})


def _place(group: Group, path: str = "") -> str:
    return group._replace(key=mask_ids(group.key)).place(mask_ids(path))


def _container(record: Record) -> str:
    return f"{record.service}:{record.resource}".removesuffix(":")


def _describe_field(record: Record, path: str, clause: str) -> str:
    subject = "/".join(filter(None, (_container(record), record.key)))
    return f"{path} of {subject} {clause}" if path else f"{subject} {clause}"


def _describe_values(before: tuple[str, ...], after: tuple[str, ...]) -> tuple[Change, str]:
    """Return how the values of a field have changed, with a clause that follows the field's name."""

    def listed(values: Iterable[str]) -> str:
        return shorten(", ".join(values), VALUE_CHARACTERS_MAX)

    lost, gained = Counter(before) - Counter(after), Counter(after) - Counter(before)
    if not after:
        return Change.MISSING, "is missing"
    if not before:
        return Change.EXTRA, f"is {listed(after)} instead of absent"
    if len(before) == len(after) == 1:
        return Change.CHANGED, f"is {listed(after)} instead of {listed(before)}"
    if lost and gained:
        return Change.CHANGED, f"has {listed(gained)} instead of {listed(lost)}"
    if lost:
        return Change.MISSING, f"lacks {listed(lost)}"
    if not gained:
        return Change.CHANGED, "is in another order"
    if gained.keys() <= set(before):
        return Change.DOUBLED, f"has another copy of {listed(gained)}"
    return Change.EXTRA, f"also has {listed(gained)}"
