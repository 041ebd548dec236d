"""Simulated sequences pass on correct code, find bugs for which they have no script, and shrink."""

import asyncio
import math

import msgspec
import pytest

from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.sequences import generator
from tenfold.chaos.selftest.sequences.steps import Step
from tenfold.chaos.selftest.sequences.table import VARIANTS
from tenfold.chaos.selftest.services.kv import operations as kv
from tenfold.chaos.selftest.sim import case as cases
from tenfold.chaos.selftest.sim import run as simulation
from tenfold.chaos.selftest.sim.faults.schedule import kinds_for_seed
from tenfold.chaos.selftest.sim.oracles.failures import FailureKind
from tenfold.chaos.selftest.sim.run import Further, Options, run_seed
from tenfold.chaos.selftest.sim.shrink import Shrinker
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.engines.cache.durable import persistence
from tenfold.node.engines.queue.deduplication import DeduplicationTable
from tenfold.node.storage.view import ServiceView

pytestmark = pytest.mark.long

SERVICES = ("kv", "lock", "queue", "stream", "blob", "cache")


def with_failovers(workload, seed=1, duration_s=6, sequences=Further.ONLY):
    return Options(seed, duration_s, 3, 1, clients=2, kinds=("kill-leader",), workload=workload, sequences=sequences)


def results_of(result):
    return {row.name: row.result for row in result.guarantees if row.name.endswith("-fault-transparent")}


def test_every_service_is_transparent_and_a_seed_repeats():
    first, second = (run_seed(with_failovers(",".join(SERVICES))) for _ in range(2))
    assert results_of(first) == {f"{service}-fault-transparent": "held" for service in SERVICES}, first.reasons
    assert (first.verdict, first.trace_hash) == ("ok", second.trace_hash)


def test_sequences_do_not_change_what_a_seed_does_with_its_workload():
    alone, both = (run_seed(with_failovers("kv", 1, 4, mode)) for mode in (Further.NONE, Further.AFTERWARDS))
    assert alone.trace_hash == both.trace_hash
    assert (results_of(alone), results_of(both)) == ({}, {"kv-fault-transparent": "held"})


def test_lost_replies_show_a_retry_that_takes_effect_again(monkeypatch):
    # The bug also stores a result twice under a "new" key, which the oracles would report before the twin differs.
    monkeypatch.setattr(ServiceView, "put_new", ServiceView.put)
    with inject_bug(ALL_BUGS["applies-twice"]):
        result = run_seed(msgspec.structs.replace(with_failovers("kv", duration_s=30), kinds=()))
    assert any(reason.startswith("kv-") and "first reply lost" in reason for reason in result.reasons)


@pytest.mark.parametrize(("hangs", "expected"), [(True, "undecided"), (False, "held")])
def test_a_write_may_be_aborted_after_healing_but_must_not_hang(monkeypatch, hangs, expected):
    failures = iter(range(3))

    async def remove(self):
        if hangs:
            await asyncio.Event().wait()
        if next(failures, None) is not None:
            raise TenfoldError(Code.TRANSACTION_ABORTED)

    monkeypatch.setattr(kv.TABLES[0], "remove", remove)
    assert results_of(run_seed(with_failovers("kv"))) == {"kv-fault-transparent": expected}


@pytest.mark.parametrize(
    ("error", "failures", "expected"),
    [
        (TenfoldError(Code.UNAVAILABLE), math.inf, "undecided"),
        (TenfoldError(Code.UNAVAILABLE), 4, "held"),
        (TenfoldError(Code.CONDITION_FAILED, "SlowDown"), math.inf, "undecided"),
        (TenfoldError(Code.CONDITION_FAILED, "SlowDown"), 4, "held"),
    ],
)
def test_a_write_that_failed_under_faults_must_work_after_healing(monkeypatch, error, failures, expected):
    attempts = []

    async def write(self):
        if self.number % VARIANTS == 1:
            attempts.append(self.prefix)
            if len(attempts) <= failures:
                self.has_lost_track = True
                raise error

    def draw_round(self):
        """Only the first sequence of keys has the write, so no last round meets it."""
        first_round = next(first_rounds, None) if self._table is kv.Keys else None
        return iter(first_round or draw_random_round(self))

    draw_random_round = generator.StepGenerator.draw_round
    first_rounds = iter([[Step("increment", {"key": "n"}), Step("write")]])
    monkeypatch.setattr(kv.Keys, "write", write, raising=False)
    monkeypatch.setattr(generator.StepGenerator, "draw_round", draw_round)
    result = run_seed(with_failovers("kv"))
    assert attempts and results_of(result) == {"kv-fault-transparent": expected}
    assert result.verdict == "ok" if expected == "held" else "after healing, write()" in result.reasons[0]


@pytest.fixture
def budget(monkeypatch):
    plan = simulation.Plan
    monkeypatch.setattr(simulation, "Plan", lambda *fields: plan(*fields, lanes_min=8, turns=4, steps=300))


@pytest.mark.extended
def test_a_retry_follows_a_failover_and_the_removal_of_its_data(budget, monkeypatch):
    def find_only_stored(self, *arguments):
        """A leader forgets the ids of the messages that it has inherited, once they are deleted."""
        original = find_original(self, *arguments)
        is_stored = self._sql("SELECT 1 FROM message WHERE id=?", (original,)).fetchone()
        return original if is_stored or original in vars(self).get("own", ()) else None

    def record_as_own(self, queue, key, message_id):
        vars(self).setdefault("own", set()).add(message_id)
        record(self, queue, key, message_id)

    find_original, record = DeduplicationTable.find_original, DeduplicationTable.record
    monkeypatch.setattr(DeduplicationTable, "find_original", find_only_stored)
    monkeypatch.setattr(DeduplicationTable, "record", record_as_own)
    result = run_seed(with_failovers("queue", duration_s=20))
    assert any(
        "retry of the acknowledged client.queue.send(" in reason and "kill n" in reason for reason in result.reasons
    )


def lose_tags(monkeypatch):
    head = persistence.Head
    monkeypatch.setattr(persistence, "Head", lambda *fields, tags=(): head(*fields))


def skip_last_chunk(monkeypatch):
    changed_chunks = persistence._changed_chunks

    def whole_chunks(old, new):
        return [start for start in changed_chunks(old, new) if start + persistence.CHUNK_BYTES <= len(new)]

    monkeypatch.setattr(persistence, "_changed_chunks", whole_chunks)


@pytest.mark.extended
@pytest.mark.parametrize("plant", [lose_tags, skip_last_chunk])
def test_a_part_of_a_redis_key_that_is_not_stored_is_found(monkeypatch, plant):
    plant(monkeypatch)
    results = (run_seed(with_failovers("cache", seed, duration_s=30)) for seed in (1, 2, 3))
    assert any(result.failure_kind is FailureKind.DIFFERS_FROM_TWIN for result in results)


def test_a_difference_shrinks_to_a_few_steps_that_replay_from_a_file(tmp_path):
    with inject_bug(ALL_BUGS["queues-keep-ids-in-memory"]):
        shrunk = Shrinker(cases.Case(with_failovers("queue", duration_s=30)), print, tries_max=40).run()
        cases.write(shrunk, tmp_path / "case.json")
        replayed = cases.read(tmp_path / "case.json").run()
    print(cases.format_case(shrunk, tmp_path))
    assert len(shrunk.options.script.steps) <= 4 and len(shrunk.faults) == 1
    assert (replayed.failure_kind, replayed.trace_hash) == (FailureKind.DIFFERS_FROM_TWIN, shrunk.expected.trace_hash)
    assert shrunk.run().verdict == "ok"


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(1, 18))
@pytest.mark.parametrize("service", SERVICES)
def test_no_fault_causes_a_false_alarm(service, seed):
    result = run_seed(Options(seed, kinds=kinds_for_seed(seed), workload=service).for_sequences())
    assert result.verdict == "ok", result.reasons
