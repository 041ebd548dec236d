"""No generated sequence of operators' commands loses data without naming it. sequence.py explains the method.

A failure prints the steps of its sequence, and the same seed repeats them.
"""

from typing import NamedTuple

import pytest

from tenfold.chaos.selftest.bugs.patch import Patch, patched
from tenfold.cluster.local import shard_survey
from tenfold.cluster.local.remaining_files import DepartingFiles
from tenfold.node.backup.frozen_copy import FrozenCopy
from tests.client.cli.sequences.disagreements import FAULTS, DisagreementSequence
from tests.client.cli.sequences.sequence import Sequence, SilentLoss
from tests.client.cli.sequences.terminal import Ending

pytestmark = pytest.mark.long

SEEDS = (2, 3, 5, 23, 25)
FURTHER_SEEDS = [seed for seed in range(1, 31) if seed not in SEEDS]
COMMANDS = {"add", "drain", "remove", "rebalance", "replicas", "backup", "restore", "recover"}


def test_no_command_loses_data_silently(tmp_path_factory):
    endings = set()
    for seed in SEEDS:
        sequence = Sequence(seed, tmp_path_factory.mktemp("sequence"))
        sequence.run()
        endings.update(sequence.endings)
    assert {command for command, ending in endings if ending is Ending.SUCCEEDED} == COMMANDS
    assert {ending for _, ending in endings} == set(Ending)


@pytest.mark.extended
@pytest.mark.parametrize("seed", FURTHER_SEEDS)
def test_further_sequences(seed, tmp_path):
    Sequence(seed, tmp_path).run()


@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("fault", FAULTS)
def test_replicas_that_disagree_have_a_way_out(fault, replicas, tmp_path):
    DisagreementSequence(replicas, tmp_path, replicas, only_fault=fault).run()


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(1, 13))
def test_further_sequences_with_disagreements(seed, tmp_path):
    DisagreementSequence(seed, tmp_path, replicas=5 if seed % 3 == 0 else 3).run()


def test_the_sequences_find_a_recovery_that_prefers_the_damaged_leader(tmp_path):
    nobody_is_outvoted = Patch(shard_survey, "_supports", lambda *_: False)
    with patched([nobody_is_outvoted]), pytest.raises(SilentLoss, match="has become"):
        DisagreementSequence(1, tmp_path, replicas=3, only_fault="damaged_leader").run()


async def take_silence_for_consent(files):
    """A node that reports no files may leave, without a look at what the shards reference."""
    return ""


async def trust_the_listings(copy, connect_members):
    """A backup is complete once it has the files that the nodes have listed."""
    return []


class UndoneFix(NamedTuple):
    """`first_seed` exposes the bug at once, unless the order of random draws has changed."""

    patch: Patch
    first_seed: int


UNDONE_FIXES = {
    "drain": UndoneFix(Patch(DepartingFiles, "find_risk", take_silence_for_consent), first_seed=23),
    "backup": UndoneFix(Patch(FrozenCopy, "_search_missing_files", trust_the_listings), first_seed=25),
}


@pytest.mark.parametrize("fix", UNDONE_FIXES.values(), ids=UNDONE_FIXES)
def test_the_sequences_find_a_command_that_loses_objects(fix, tmp_path_factory):
    with patched([fix.patch]), pytest.raises(SilentLoss, match="cannot be read"):
        for seed in (fix.first_seed, *range(100)):
            Sequence(seed, tmp_path_factory.mktemp("sequence")).run()
