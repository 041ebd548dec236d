"""The catalogue of planted bugs, and the order of the search."""

import inspect
from annotationlib import Format
from itertools import islice

import pytest

from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS, CATALOGUE
from tenfold.chaos.selftest.bugs.patch import Patch, inject_bug, patched
from tenfold.chaos.selftest.sim.commands.bugs import seeds_in_search_order
from tenfold.chaos.selftest.sim.faults.profiles import PROFILES, profile_for_seed
from tenfold.chaos.selftest.sim.oracles.failures import FailureKind
from tenfold.cluster.raft import core
from tenfold.cluster.raft.core import RaftCore
from tenfold.node.replication.state_machine.sessions import Sessions
from tests.chaos.selftest.sim.seeds import find_bug


def test_every_bug_prefers_a_fault_profile_that_exists():
    assert {bug.profile for bug in CATALOGUE.values()} <= {"", *(profile.name for profile in PROFILES)}


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "kind"),
    [
        ("said-before-synced", FailureKind.BROKEN_ACKNOWLEDGEMENT),
        ("deposed-is-definite", FailureKind.FALSE_REFUSAL),
        ("ttl-ends-early", FailureKind.WRONG_EXPIRY),
        ("releases-anothers", FailureKind.BROKEN_LOCK),
        ("blobs-ignore-conditions", FailureKind.NOT_LINEARIZABLE),
    ],
)
def test_a_failure_has_the_kind_of_the_check_that_found_it(bug, kind):
    # In some seeds, an early acknowledgement first causes an unsafe commit.
    result = find_bug(bug, 12.0, range(1, 33), unless="unsafe commit")
    assert result.failure_kind is kind


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "guarantee", "evidence"),
    [
        ("snapshot-without-sessions", "replicas-agree", ": in the service "),
        ("torn-tail-is-fatal", "cluster-recovers", "although nothing was damaged"),
    ],
)
def test_the_bug_of_a_guarantee_of_the_cluster_violates_it(bug, guarantee, evidence):
    result = find_bug(bug, 12.0, islice(seeds_in_search_order(CATALOGUE[bug].profile), 32), because=evidence)
    (violated,) = (row for row in result.guarantees if row.result == "violated")
    assert violated.name == guarantee and evidence in violated.evidence, result.seed


@pytest.mark.long
@pytest.mark.parametrize("bug", ["forgets-its-promise", "breaks-its-promise"])
def test_a_rival_campaigns_during_a_lease_with_a_log_that_could_win(bug):
    """That needs the clients' writes to stop, although any node would relay them to the leader."""
    result = find_bug(bug, 12.0, islice(seeds_in_search_order("rivals"), 24))  # About one in five finds these bugs.
    assert result.failure_kind is FailureKind.TWO_LEASES


def test_a_search_tries_every_seed_once_and_prefers_the_bugs_profile():
    assert list(islice(seeds_in_search_order(""), 4)) == [1, 2, 3, 4]
    seeds = list(islice(seeds_in_search_order("rivals"), 60))
    assert [profile_for_seed(seed).name for seed in seeds[:3]] == ["rivals"] * 3
    assert len(set(seeds)) == 60 and set(range(1, 10)) <= set(seeds)


def test_injecting_a_bug_is_reverted():
    before = RaftCore.step, Sessions.admit, core.HANDLERS
    for bug in CATALOGUE.values():
        with inject_bug(bug):
            pass
    assert (RaftCore.step, Sessions.admit, core.HANDLERS) == before


def test_every_planted_function_takes_the_arguments_of_the_one_that_it_replaces():
    """Otherwise each call raises TypeError, and the failed run passes for a finding of the bug."""
    unfit = []
    for bug in ALL_BUGS.values():
        for patch in bug.patches:
            original = inspect.getattr_static(patch.load_owner(), patch.name)
            if inspect.isfunction(original):
                parameters = inspect.getargs(original.__code__).args
                positional_count = original.__code__.co_argcount
                try:
                    inspect.signature(patch.value, annotation_format=Format.FORWARDREF).bind(
                        *parameters[:positional_count], **dict.fromkeys(parameters[positional_count:])
                    )
                except TypeError as error:
                    unfit.append(f"{bug.name}: {error}")
    assert unfit == []


def test_an_owner_can_be_given_by_name():
    with patched([Patch(f"{RaftCore.__module__}:RaftCore", "step", None)]):
        assert RaftCore.step is None
    assert RaftCore.step is not None


def test_static_and_inherited_methods_are_restored_as_they_were():
    class Base:
        @staticmethod
        def version():
            return 1

    class Derived(Base):
        pass

    for owner in (Base, Derived):
        with patched([Patch(owner, "version", staticmethod(lambda: 2))]):
            assert owner().version() == 2
        assert owner().version() == 1
    assert "version" not in vars(Derived), "a copy would hide a later patch of the base class"


@pytest.mark.long
def test_a_flush_that_promises_too_much_is_seen_without_a_crash():
    find_bug("flush-covers-later", 12.0, (5, *range(1, 17)), faults="none", because="as durable")
