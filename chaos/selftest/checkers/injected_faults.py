"""Picks the faults that were injected into nodes out of the steps that a history records."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from tenfold.chaos.nemesis.catalog import has_effect, step_named
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.history import Event, EventType


def injected_faults(events: Iterable[Event]) -> list[Event]:
    """Return one event for each fault that was injected into a node. Healing steps such as restarts are left out.

    A joint fault counts once, without the kills of which it consists.
    """
    return [
        event
        for previous, event in pairwise([None, *events])
        if event and _is_node_fault(event) and event.type == _counted_phase(event) and not _continues(previous, event)
    ]


def _continues(previous: Event | None, event: Event) -> bool:
    """Return whether an event only names another node that the same fault of a timeline hit."""
    if previous is None or event.entry is None:
        return False
    return (previous.entry, previous.f, previous.type) == (event.entry, event.f, event.type)


def _is_node_fault(event: Event) -> bool:
    """Return whether an event belongs to a fault of nodes, and is not one of the kills of a joint fault."""
    return bool(step_named(event.f).noun) and event.joint_fault is None


def _counted_phase(event: Event) -> EventType:
    """A clean stop counts from its beginning, because the node is running again when the step ends."""
    return "invoke" if has_effect(event.f, Effect.STOPS_CLEANLY) else "ok"
