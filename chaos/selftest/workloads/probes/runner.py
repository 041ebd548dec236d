"""Starts a trial of every probe for each staged failover, repeats the background probes, and records the results."""

from __future__ import annotations

import asyncio
import itertools
import re
from collections.abc import Callable, Collection, Sequence
from random import Random

from tenfold.chaos.nemesis.failover import Failover
from tenfold.chaos.selftest.history import CLUSTER, PROBE, EventType, Json, Recorder
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, start_task
from tenfold.chaos.selftest.workloads.probes.calls import CallRecorder
from tenfold.chaos.selftest.workloads.probes.trial import NoOccasion, Probe, Trial, Violated
from tenfold.client.client import Client
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ring.ring import shard_of

CALL_DEADLINE_S = 60.0
"""The deadline of a probe's requests. One whose reply is withheld must outlast all steps of a failover."""
TRIAL_TIMEOUT_S = 150.0
BACKGROUND_PAUSE_S = 1.0
REDIS_OUTAGE = re.compile(r"\b(CLUSTERDOWN|TRYAGAIN|LOADING)\b")
"""The client reports every error reply of Redis with the same code, so only the text shows an outage."""


def is_outage(error: TenfoldError) -> bool:
    """Return whether a fault or a busy host can explain an error. Any other leaves the guarantee undecided."""
    is_unavailable = Code.NOT_LEADER <= error.code < Code.INTERNAL or error.code is Code.TRANSACTION_ABORTED
    return is_unavailable or REDIS_OUTAGE.search(error.message) is not None


class ProbeRunner(BaseWorkload):
    """Runs `probes` beside the workloads. `create_client` returns a new client, and `faults` are those of the run."""

    reads_back_unhealed = True

    def __init__(
        self,
        recorder: Recorder,
        probes: Sequence[Probe],
        create_client: Callable[[], Client],
        shards: int,
        seed: int,
        faults: Collection[str],
    ) -> None:
        super().__init__(recorder)
        self.background_pause_s = BACKGROUND_PAUSE_S
        promised = [probe for probe in probes if probe.unless_fault not in faults]
        self._probes = [probe for probe in promised if not probe.background]
        self._background_probes = [probe for probe in promised if probe.background]
        self._missed: list[Probe] = []  # Repeated failovers leave out the others, whose load made these late.
        self._shards = shards
        self._trial_numbers = itertools.count(1)
        self._background_trials: dict[Probe, asyncio.Task[None]] = {}
        self._exercised: set[Probe] = set()
        self._violated: set[Probe] = set()
        self._create_client = create_client
        self._seed = seed
        self._faults = faults
        self._trials: list[asyncio.Task[None]] = []
        self._failovers: list[Failover] = []
        self._fixed_shards = {probe.name: shard_of(probe.routing_key, shards) for probe in probes if probe.routing_key}
        self.wants_unconfirmed_writes = any(probe.needs_unconfirmed_writes for probe in probes)
        self.wanted_shards: Collection[int] = set(self._fixed_shards.values()) or range(1, shards + 1)

    async def prepare(self, failover: Failover) -> None:
        """Start the probes that suit this failover, and return when they are ready for the fault.

        A probe that has found a violation is not repeated. Its result is final, and it may take a minute to establish.
        """
        self._failovers.append(failover)
        probes = self._probes if failover.is_clean else self._missed or self._probes
        for probe in probes:
            shard = self._fixed_shards.get(probe.name, failover.shards[0])
            lacks_its_fault = (probe.asks_deposed and not failover.is_pause) or (
                probe.needs_crash and failover.is_clean
            )
            if shard in failover.shards and not lacks_its_fault and probe not in self._violated:
                self._trials.append(self._start_trial(probe, failover, shard))
        await failover.prepared.wait()

    def _start_trial(self, probe: Probe, failover: Failover, shard: int) -> asyncio.Task[None]:
        number = next(self._trial_numbers)
        prefix = f"probe-{self._seed}-{number - 1}"
        asks_deposed = failover.is_pause and (probe.asks_deposed or probe.may_ask_deposed)
        calls = CallRecorder(self.recorder, number)
        trial = Trial(self._create_client(), failover, shard, prefix, self._faults, asks_deposed, calls)
        return start_task(self._run_trial(probe, trial, shard), probe.name)

    async def have_missed(self, *, is_pause: bool) -> bool:
        """Wait for the running probes, and return whether one that suits such a fault has had no occasion yet."""

        def is_any_missing() -> bool:
            return any(probe not in self._exercised for probe in self._probes if is_pause or not probe.asks_deposed)

        for trial in self._trials:
            if is_any_missing():
                await asyncio.shield(trial)
        self._missed = [probe for probe in self._probes if probe not in self._exercised]
        self.wants_unconfirmed_writes = any(probe.needs_unconfirmed_writes for probe in self._missed)
        return is_any_missing()

    async def _run_trial(self, probe: Probe, trial: Trial, shard: int) -> None:
        def record(outcome: EventType, **fields: Json) -> None:
            if outcome != "info":
                self._exercised.add(probe)
            self.recorder.record(PROBE, outcome, probe.name, shard=shard, trial=trial.calls.trial, **fields)

        limit = asyncio.timeout(TRIAL_TIMEOUT_S)
        try:
            async with limit, trial.client:
                trial.calls.attach(trial.client, probe.guarantee.service)
                await probe.scenario(trial)
        except Violated as violation:
            self._violated.add(probe)
            record("fail", note=str(violation), lost_writes=violation.lost)
        except (NoOccasion, OSError) as obstacle:
            if limit.expired():
                record("info", note=f"the probe did not end within {TRIAL_TIMEOUT_S:g} s", error="TIMED_OUT")
            else:
                record("info", note=str(obstacle) or "a request of the probe timed out")
        except TenfoldError as error:
            note = f"a request of the probe failed: {error.message}"
            record("info", note=note, error=None if is_outage(error) else error.code.name)
        else:
            record("ok")
            if probe.background:
                self.recorder.record(CLUSTER, "info", probe.background, shard=shard, note=probe.observation)
        finally:
            trial.leave()

    async def run(self) -> None:
        for turn in itertools.count():
            if not self.quiet:
                self._repeat_background_probes(turn)
            if await self.wait_for_stop(self.background_pause_s):
                break
        for failover in self._failovers:  # A run that ends early leaves its last failover unfinished.
            failover.end(moved_shards=())
            failover.resumed.set()

    def _repeat_background_probes(self, turn: int) -> None:
        """Start each one whose last trial has ended, in a random shard."""
        rng = Random(f"{self._seed}/{turn}")
        for probe in self._background_probes:
            if last := self._background_trials.get(probe):
                if not last.done() or probe in self._violated:
                    continue
                last.result()
            shard = rng.randint(1, self._shards)
            self._background_trials[probe] = self._start_trial(probe, Failover("", [shard]), shard)

    @property
    def _all_trials(self) -> list[asyncio.Task[None]]:
        return [*self._trials, *self._background_trials.values()]

    async def become_idle(self) -> bool:
        self.quiet = True
        for trial in self._all_trials:
            await asyncio.shield(trial)
        return False  # The probes alone are no idle service.

    async def read_back(self) -> None:
        await asyncio.gather(*self._all_trials)

    async def close(self) -> None:
        for trial in self._all_trials:
            trial.cancel()
        await asyncio.gather(*self._all_trials, return_exceptions=True)
