"""Finds the topics that show the effect of each option, so that no value which the user gave is left out."""

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from types import MappingProxyType
from typing import NamedTuple

from tenfold.bench.studies.replication.cases import Case, Work
from tenfold.bench.studies.replication.plan import Plan


class _Setting(NamedTuple):
    """What an option sets: its values in a plan, those that one case uses, and the topic that varies them."""

    topic: str
    values: Callable[[Plan], Collection[object]]
    used_by: Callable[[Case], Collection[object]]


SETTINGS = MappingProxyType(
    {
        "--replicas": _Setting("replicas", lambda plan: plan.replicas, lambda case: [case.setup.replicas]),
        "--rtt": _Setting("rtt", lambda plan: plan.rtts_ms, lambda case: [case.setup.rtt_ms, case.setup.far_rtt_ms]),
        "--fsync": _Setting("fsync", lambda plan: plan.fsyncs_ms, lambda case: [case.setup.fsync_ms]),
        "--consistency": _Setting("reads", lambda plan: plan.reads, lambda case: [case.work]),
        "--batch": _Setting("batches", lambda plan: plan.batches, lambda case: [case.batch]),
        "--value-size": _Setting("values", lambda plan: plan.value_sizes, lambda case: [case.value_bytes]),
        "--service": _Setting("replicas", lambda plan: plan.writes, lambda case: [case.work]),
    }
)
"""The report shows the topics in this order. Most topics cover every service, so that option is the last."""


def topics_of(options: Iterable[str]) -> list[str]:
    """Return the topics that vary these options."""
    return list(dict.fromkeys(SETTINGS[option].topic for option in options))


def unused_options(plan: Plan, options: Iterable[str]) -> list[str]:
    """Return those of the options that have a value which no case of the plan uses."""
    cases = [*plan.cases(), Case(Work.PUT)]  # The rebuild has no case, and uses the default one's settings.
    return [
        option
        for option in options
        if not set(SETTINGS[option].values(plan))
        <= {value for case in cases for value in SETTINGS[option].used_by(case)}
    ]


def with_topics_for(plan: Plan, options: Iterable[str]) -> Plan:
    """Return the plan with the further topics that `--only` must include to use every value of these options."""
    if not plan.only:
        return plan
    return replace(plan, only=tuple(dict.fromkeys([*plan.only, *topics_of(unused_options(plan, options))])))
