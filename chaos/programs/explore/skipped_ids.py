"""Recognise a counter that hands out ids, and data that differs only because a retry has skipped one of them.

The evidence is an experiment and no coincidence: the fault has changed the counter's answer, and the key of the
program's next write has changed with it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace

from tenfold.chaos.programs.explore import evidence, vocabulary
from tenfold.chaos.programs.explore.comparison import Baseline, Dump
from tenfold.chaos.programs.gating.plan import Point, Shape
from tenfold.chaos.programs.gating.trace import Request, Trace
from tenfold.client.dump import JSON

NUMBER = re.compile(r"(?<![A-Za-z0-9.])[0-9]+(?![A-Za-z0-9.])")


def find_skipping_call(trace: Trace, clean: Trace, data: Dump, baseline: Baseline) -> Request | None:
    """Return an increment that was applied twice, if the data is that of a clean run under the ids that followed."""
    for fault, hit in trace.hits.items():
        if hit.message.operation not in vocabulary.INCREMENTS or not evidence.is_applied_twice(fault, trace):
            continue
        drawn, usual = _drawn_ids(trace, hit.point.shape), _drawn_ids(clean, hit.point.shape)
        if hit.point not in drawn or drawn.keys() != usual.keys() or hit.result != str(int(drawn[hit.point]) - 1):
            continue
        usual_ids = {drawn[point]: usual[point] for point in drawn}
        with_keys = [replace(record, key=_renumber_text(record.key, usual_ids)) for record in data]
        with_values = [replace(record, value=_renumber(record.value, usual_ids)) for record in with_keys]
        # A value may refer to an id or just equal one, so each field may agree in either way.
        first, second = ({entry.place for entry in baseline.compare(dump)} for dump in (with_keys, with_values))
        if first.isdisjoint(second):
            return hit
    return None


def _drawn_ids(trace: Trace, shape: Shape) -> dict[Point, str]:
    """Return the answer to each call of a counter. Return nothing unless each is in the key of a later write."""
    answers = {request.point: request for request in trace.requests if request.point.shape == shape}
    for answer in answers.values():
        later = (request for request in trace.requests_after(answer) if request.actor == answer.actor)
        keys = " ".join(key for write in evidence.lasting_writes(later) for key in write.message.keys)
        if answer.result not in NUMBER.findall(keys):
            return {}
    return {point: answer.result for point, answer in answers.items()}


def _renumber(value: JSON, usual_ids: Mapping[str, str]) -> JSON:
    if isinstance(value, dict):
        return {_renumber_text(name, usual_ids): _renumber(child, usual_ids) for name, child in value.items()}
    if isinstance(value, list):
        return [_renumber(child, usual_ids) for child in value]
    if isinstance(value, str):
        return _renumber_text(value, usual_ids)
    return int(usual_ids[str(value)]) if type(value) is int and str(value) in usual_ids else value


def _renumber_text(text: str, usual_ids: Mapping[str, str]) -> str:
    return NUMBER.sub(lambda number: usual_ids.get(number[0], number[0]), text)
