"""Picks the faults that were injected into nodes out of the steps that a history records."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from tenfold.chaos.nemesis.schedules.random import CHUNK_FAULTS, FAULTS_BY_KIND, JOINT_FAULTS, ROLL
from tenfold.chaos.selftest.history import Event


def injected_faults(events: Iterable[Event]) -> list[Event]:
    """Return one event for each fault that was injected into a node. Healing steps such as restarts are left out.

    A joint fault counts once, without the kills of which it consists.
    """
    names = {*CHUNK_FAULTS, *JOINT_FAULTS, *chain.from_iterable(FAULTS_BY_KIND.values())}
    return [
        event
        for event in events
        if (event.type == "ok" and event.f in names and event.value not in JOINT_FAULTS)
        or (event.f, event.type) == (ROLL, "invoke")
    ]
