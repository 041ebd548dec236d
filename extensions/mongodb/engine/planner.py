"""Chooses the index for a MongoDB query, and the ranges of keys to read.

The ranges only have to contain every match, because the scan applies the whole filter to each document. The choice
follows rules and uses no statistics: a lookup in a unique index, then the most restricted fields, then the sort order.

The *key* of a value is a byte string that sorts as the value does. An index concatenates one such key per field, and
inverts those of descending fields. A *point* is the key of a value that `$eq` or `$in` asks for. An index is *multikey*
once it has held an array, which has a key per element. `check_work` raises MongoError if planning takes too much CPU
time.

The fields that follow the restricted ones provide the sort order, also after an array field or an `$in` of up to 200
values. A partial index is used if the query implies its filter. An index serves conditions on strings, and sorts, only
under its own collation. An `$or` uses an index for each branch if they select up to about 1,000 keys together, and
otherwise reads the whole collection.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from bson import MaxKey, MinKey, Regex

from tenfold.cluster.formats.key_ranges import prefix_end
from tenfold.extensions.mongodb.engine import cells
from tenfold.extensions.mongodb.engine.indexes import Index, KeyField, derived_path, has_newer_operator
from tenfold.extensions.mongodb.engine.language import geometry, ordering, paths
from tenfold.extensions.mongodb.engine.language.collations import active_collation, collated_key
from tenfold.extensions.mongodb.engine.language.expressions import NO_VARIABLES, Variables
from tenfold.extensions.mongodb.engine.language.filters import (
    COMPARISONS,
    LOGICAL_OPERATORS,
    comparable_prefix,
    compile_filter,
    has_operators,
    required_conditions,
)
from tenfold.extensions.mongodb.engine.language.ordering import AFTER_ALL, invert, sort_key
from tenfold.extensions.mongodb.engine.language.paths import Path
from tenfold.extensions.mongodb.engine.language.patterns import literal_prefix
from tenfold.extensions.mongodb.engine.language.values import Document, Value, is_number
from tenfold.extensions.mongodb.engine.language.work_limit import check_work

COMBINATIONS_MAX = 1000
"""A further field with `$in` is not used if it would multiply the number of ranges beyond this."""
MERGED_PREFIXES_MAX = 200
"""The most combinations of `$in` values whose ranges are merged to give a sort order."""
CELLS = "cells"
"""The operator of a condition on a geospatial field. Its operand is a list of boxes."""

Conditions = dict[Path, list[tuple[str, Value]]]
"""The operators and operands that every match satisfies, by path."""


class KeyRange(NamedTuple):
    """The keys from `start` up to, but not including, `end`."""

    start: bytes
    end: bytes


ALL_KEYS = KeyRange(b"", AFTER_ALL)


@dataclass(slots=True)
class Plan:
    """How to read an index."""

    index: Index
    ranges: list[KeyRange]
    """In ascending order, and without overlaps. They are the part of the keys that follows one of `prefixes`."""
    prefixes: list[bytes]
    """The scan merges the ranges under all of these. There is just an empty one, unless the sort order needs that."""
    exact_fields: int
    """How many leading fields are restricted to single values."""
    has_range: bool
    """Whether the next field is restricted to a range."""
    is_sorted: bool
    """Whether a sort order was requested, and the index returns the documents in that order."""
    is_backward: bool
    """Whether the index must be read from its end to give that order."""
    is_complete: bool
    """Whether the index has every match, which a sparse or partial one may not."""

    @property
    def rank(self) -> tuple[bool, int, bool, bool]:
        """The score by which plans are compared. Greater is better, and all false is no better than a full scan.

        Its criteria are in the order of their importance, so a later one only breaks a tie.
        """
        is_lookup = self.index.is_unique and self.exact_fields == len(self.index.fields)
        return is_lookup, self.exact_fields, self.has_range, self.is_sorted


class _Restriction(NamedTuple):
    """What a filter's conditions say about the keys of one index."""

    exact_fields: int
    """How many leading fields are restricted to points."""
    prefixes: list[bytes]
    """The start of the keys for each combination of those points."""
    constant_paths: set[Path]
    """The paths of the leading fields that have exactly one point, and no arrays."""
    next_ranges: list[KeyRange] | None
    """The ranges of the field after the leading ones, or None if it is not restricted."""
    excludes_missing: bool
    """Whether some field cannot be null or missing in a match, so that a sparse index has every match."""


def choose_plan(indexes: Sequence[Index], conditions: Conditions, sort: Sequence[KeyField]) -> Plan | None:
    """Return the best plan for a filter's conditions, or None to read the whole collection."""
    plans = [plan_index(index, conditions, sort) for index in indexes if index.serves_queries]
    useful_plans = (plan for plan in plans if plan.is_complete and any(plan.rank))
    return max(useful_plans, key=lambda plan: plan.rank, default=None)


def collect_conditions(query: Document, variables: Variables = NO_VARIABLES) -> Conditions:
    """Return the operators and operands that every match of a filter satisfies, by path."""
    conditions: Conditions = {}
    for name, operator, operand in _implied_conditions(query):
        conditions.setdefault(paths.split(name), []).append((operator, operand))
        if operator in geometry.REGION_OPERATORS and (name, operator, operand) in required_conditions(query):
            conditions[derived_path(name)] = [(CELLS, geometry.REGION_OPERATORS[operator](operand).boxes)]
    for clause in conjuncts(query):
        for name, value in _expression_equalities(clause.get("$expr"), variables):
            conditions.setdefault(paths.split(name), []).append(("$eq", value))
    return conditions


def conjuncts(query: Document) -> Iterator[Document]:
    """Yield a valid filter, and the filters inside its `$and`."""
    yield query
    for branch in query.get("$and", ()):
        yield from conjuncts(branch)


def _expression_equalities(expression: Value, variables: Variables) -> Iterator[tuple[str, Value]]:
    """Yield the paths that an expression requires to equal a scalar variable, as the join of a `$lookup` does."""
    match expression:
        case {"$and": [*branches]}:
            for branch in branches:
                yield from _expression_equalities(branch, variables)
        case {"$eq": [first, second]} if type(first) is type(second) is str:
            for path, variable in ((first, second), (second, first)):
                value = variables.get(variable[2:]) if variable.startswith("$$") else None
                is_scalar = value is not None and type(value) not in (list, dict)
                if is_scalar and path.startswith("$") and not path.startswith("$$"):
                    yield path[1:], value


def _implied_conditions(query: Document) -> Iterator[tuple[str, str, Value]]:
    """Yield the dotted path, the operator and the operand of conditions that every match satisfies.

    These are the filter's own required conditions, and the comparisons that `$all` and `$elemMatch` imply.
    """
    for name, operator, operand in required_conditions(query):
        yield name, operator, operand
        if operator == "$all" and operand:
            yield from _implied_conditions({name: operand[0]})
        elif operator == "$elemMatch" and not has_operators(operand):  # For example {"size": {"$gt": 1}}.
            for field, inner_operator, inner_operand in required_conditions(operand):
                yield f"{name}.{field}", inner_operator, inner_operand
        elif operator == "$elemMatch" and next(iter(operand)) not in LOGICAL_OPERATORS:  # For example {"$gt": 1}.
            yield from required_conditions({name: operand})


def plan_index(index: Index, conditions: Conditions, sort: Sequence[KeyField]) -> Plan:
    """Return how to read one index for a filter's `conditions` and a sort order.

    The plan also says whether the index gives the sort order, and whether it has every match.
    """
    if index.collation.specification != active_collation().specification:
        conditions, sort = _without_strings(conditions), []
    restriction = _restrict_keys(index, conditions)
    ranges = [ALL_KEYS] if restriction.next_ranges is None else restriction.next_ranges
    prefixes = restriction.prefixes
    direction = _direction_for(index, sort, restriction, first_field=0)
    merged_direction = None
    if direction is None and len(prefixes) <= MERGED_PREFIXES_MAX:
        direction = merged_direction = _direction_for(index, sort, restriction, first_field=restriction.exact_fields)
    if merged_direction is None:
        ranges = [KeyRange(prefix + start, prefix + end) for prefix in prefixes for start, end in ranges]
        prefixes = [b""]
    return Plan(
        index,
        ranges,
        prefixes,
        restriction.exact_fields,
        has_range=restriction.next_ranges is not None,
        is_sorted=direction is not None,
        is_backward=direction == "backward",
        is_complete=_has_every_match(index, conditions, excludes_missing=restriction.excludes_missing),
    )


def _without_strings(conditions: Conditions) -> Conditions:
    """Return the conditions that mean the same under every collation."""

    def has_string(value: Value) -> bool:
        if type(value) in (list, dict):
            return any(map(has_string, value.values() if type(value) is dict else value))
        return type(value) in (str, Regex)

    return {
        path: [
            (name, operand) for name, operand in on_path if name in ("$elemMatch", "$type") or not has_string(operand)
        ]
        for path, on_path in conditions.items()
    }


def _restrict_keys(index: Index, conditions: Conditions) -> _Restriction:
    """Apply a filter's conditions to the fields of an index, from the first field on.

    Leading fields with `$eq` or `$in` give a key prefix for each combination of their values. The next field may narrow
    each prefix to ranges, and later fields restrict nothing.
    """
    exact_fields = 0
    prefixes = [b""]
    constant_paths = set()
    next_ranges = None
    excludes_missing = False
    for position, field in enumerate(_usable_fields(index)):
        check_work()
        field_conditions = conditions.get(field.path, [])
        null_key = _directed(ordering.NULL, field)  # A missing field has this key too.
        points = _points(field_conditions, field)
        if points is None:
            next_ranges = _ranges(field_conditions, field, index.may_have_array(position))
            if next_ranges is not None and not any(start <= null_key < end for start, end in next_ranges):
                excludes_missing = True
            break
        # The first field is always used, and so is any field that does not add combinations.
        if exact_fields and len(prefixes) * len(points) > max(COMBINATIONS_MAX, len(prefixes)):
            break
        prefixes = [prefix + point for prefix in prefixes for point in points]
        exact_fields += 1
        if null_key not in points:
            excludes_missing = True
        if len(points) == 1 and not index.may_have_array(position):
            constant_paths.add(field.path)
    return _Restriction(exact_fields, prefixes, constant_paths, next_ranges, excludes_missing)


def _usable_fields(index: Index) -> Iterator[KeyField]:
    """Yield the leading fields whose conditions may restrict the keys. Unless the index is multikey, these are all.

    In a multikey index, two kinds of field end the list. One has the same first path part as an earlier field, such as
    `a.y` after `a.x`: a key takes both from one element of the array `a`, while the conditions may hold for different
    elements. The other has a number in its path, such as `a.0`: a filter takes it for a position or a field name, and
    the index only for a position.
    """
    first_parts = set()
    for position, field in enumerate(index.fields):
        has_position = any(paths.position_of(part) is not None for part in field.path)
        if index.may_have_array(position) and (has_position or field.path[0] in first_parts):
            return
        first_parts.add(field.path[0])
        yield field


def _directed(key: bytes, field: KeyField) -> bytes:
    """Return a key as the index stores it, which is inverted for a descending field."""
    return invert(key) if field.is_descending else key


def _points(conditions: list[tuple[str, Value]], field: KeyField) -> list[bytes] | None:
    """Return the sorted keys of the first `$eq` or `$in`, or None if there is none.

    An `$in` that contains a pattern does not count.
    """
    for operator, operand in conditions:
        if operator == "$eq" or (operator == "$in" and Regex not in map(type, operand)):
            values = operand if operator == "$in" else [operand]
            keys = set(map(collated_key, values))
            # A document that has an equal array is indexed under that array's first element, or UNDEFINED if empty.
            keys.update(
                collated_key(value[0]) if value else ordering.UNDEFINED for value in values if type(value) is list
            )
            return sorted(_directed(key, field) for key in keys)
    return None


def _ranges(conditions: list[tuple[str, Value]], field: KeyField, is_multikey: bool) -> list[KeyRange] | None:
    """Return the sorted ranges that a field's comparisons and patterns allow, or None if they allow any key.

    In a multikey index only the first such condition counts, because each one may hold for a different element.
    """
    allowed = None
    for operator, operand in conditions:
        check_work()
        if ranges := _condition_ranges(operator, operand, field):
            allowed = ranges if allowed is None else _intersect(allowed, ranges)
            if is_multikey:
                break
    return allowed


def _intersect(first: list[KeyRange], second: list[KeyRange]) -> list[KeyRange]:
    """Return the ranges of the keys that lie in both lists of ranges."""
    overlaps = (KeyRange(max(a.start, b.start), min(a.end, b.end)) for a in first for b in second)
    return [overlap for overlap in overlaps if overlap.start < overlap.end]


def _condition_ranges(operator: str, operand: Value, field: KeyField) -> list[KeyRange]:
    """Return the sorted ranges of one condition, or an empty list if it does not restrict the keys."""
    if operator == CELLS:
        return [KeyRange(sort_key(start), sort_key(end)) for start, end in cells.covering(operand)]
    if operator == "$regex" and not active_collation().specification and (text := literal_prefix(operand)):
        # A pattern also matches a stored value that is the same pattern.
        prefixes = (ordering.STRING + ordering.escape(text), collated_key(operand))
        return sorted(_starting_with(_directed(prefix, field)) for prefix in prefixes)
    if operator not in COMPARISONS or type(operand) is list:
        return []
    bound = collated_key(operand)
    # A comparison matches only values of the bound's type. MinKey and MaxKey compare with all, and have no prefix.
    if not (prefix := comparable_prefix(bound)):
        return []
    same_type = _starting_with(_directed(prefix, field))
    equal = _starting_with(_directed(bound, field))
    is_inclusive = operator in ("$gte", "$lte")
    wants_greater_values = operator in ("$gt", "$gte")
    wants_greater_keys = wants_greater_values != field.is_descending
    if wants_greater_keys:
        return [KeyRange(equal.start if is_inclusive else equal.end, same_type.end)]
    return [KeyRange(same_type.start, equal.end if is_inclusive else equal.start)]


def _starting_with(prefix: bytes) -> KeyRange:
    """Return the range of all keys that start with `prefix`."""
    return KeyRange(prefix, prefix_end(prefix))


def _direction_for(
    index: Index, sort: Sequence[KeyField], restriction: _Restriction, first_field: int
) -> Literal["forward", "backward"] | None:
    """Return the direction in which the index gives a sort order, or None if neither direction does.

    Only the fields from `first_field` on count, without those that have a single value in all matches. An array sorts
    by its first element in that direction, which is where the scan accepts its document, provided that no condition
    hides some of its elements from the scan.
    """
    if not sort:
        return None
    constant_paths = restriction.constant_paths
    wanted = [field for field in sort if field.path not in constant_paths]
    available = [field for field in index.fields[first_field:] if field.path not in constant_paths][: len(wanted)]
    restricted = index.fields[: restriction.exact_fields + (restriction.next_ranges is not None)]
    for position, field in enumerate(index.fields):
        may_hide_elements = index.is_sparse or any(other.path[0] == field.path[0] for other in restricted)
        if field in available and index.may_have_array(position) and may_hide_elements:
            return None
    if wanted == available:
        return "forward"
    if wanted == [KeyField(path, not is_descending) for path, is_descending in available]:
        return "backward"
    return None


def _has_every_match(index: Index, conditions: Conditions, *, excludes_missing: bool) -> bool:
    """Return whether a sparse, partial, text or geospatial index has all documents that meet the conditions."""
    if index.derived_fields:
        if not any(conditions.get(derived_path(name)) for name in index.derived_fields):
            return False
    elif index.is_sparse and not excludes_missing:
        return False
    partial_filter = index.specification.get("partialFilterExpression", {})
    # An index that 0.5.0 has built lacks the texts in which `$` matches before a final line break.
    return not has_newer_operator(partial_filter) and implies(conditions, partial_filter)


def implies(conditions: Conditions, query: Document) -> bool:
    """Return whether every document that meets the conditions matches a filter. In doubt, return False."""
    for name, operand in query.items():
        check_work()
        if name in ("$and", "$or"):
            holds = LOGICAL_OPERATORS[name](implies(conditions, branch) for branch in operand)
        else:
            exact = _exact_conditions(conditions, paths.split(name))
            holds = not name.startswith("$") and all(
                any(_condition_implies(*condition, operator, argument) for condition in exact)
                for _, operator, argument in required_conditions({name: operand})
            )
        if not holds:
            return False
    return True


def _exact_conditions(conditions: Conditions, path: Path) -> list[tuple[str, Value]]:
    """Return the conditions on a path, unless they may stem from `$elemMatch`. Those are good only for ranges."""
    enclosing = (condition for depth in range(len(path)) for condition in conditions.get(path[: depth + 1], ()))
    return [] if any(operator == "$elemMatch" for operator, _ in enclosing) else conditions.get(path, [])


def _condition_implies(operator: str, operand: Value, implied_operator: str, implied_operand: Value) -> bool:
    """Return whether one condition on a field implies another, by testing its values or its bound against that."""
    if operator == implied_operator and sort_key(operand) == sort_key(implied_operand):
        return True
    samples = operand if operator == "$in" else [operand]
    if any(sample is None or type(sample) in (list, Regex, MinKey, MaxKey) for sample in samples):
        return False
    if implied_operator == "$type":  # Equal numbers can have different types.
        is_decided = implied_operand == "number" or not any(map(is_number, samples))
    elif operator in COMPARISONS:
        is_decided = implied_operator == "$exists" or implied_operator[:3] == operator[:3]  # the same direction
    else:
        is_decided = implied_operator in ("$exists", "$eq", "$in", *COMPARISONS)
    if not is_decided or operator not in ("$eq", "$in", *COMPARISONS):
        return False
    matches = compile_filter({"field": {implied_operator: implied_operand}})
    return all(matches({"field": sample}) for sample in samples)
