"""Run one experiment of `tenfold chaos test`: set up, run the program under faults, heal, check, and stop everything.

`program.py` explains the parts of the program.
"""

import asyncio
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import replace
from pathlib import Path

from tenfold.chaos.base.convergence import RecoveryError, wait_until_converged
from tenfold.client.cli.cluster.status_view import unavailable_text
from tenfold.client.clusters import create_client
from tenfold.client.dump import dump
from tenfold.client.node_roles import PRIMARY
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.journal import JOURNAL_VARIABLE, read_journal
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.extensions.explorer.chaos_test.cluster_outage import watching_shards
from tenfold.extensions.explorer.chaos_test.command_faults import to_fault_records
from tenfold.extensions.explorer.chaos_test.http_clients import HttpClients
from tenfold.extensions.explorer.chaos_test.injector import Injector, aims_at_worker
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.primaries import watching_primary
from tenfold.extensions.explorer.chaos_test.sampling import SampleLog, Traffic, count_traffic, sampling
from tenfold.extensions.explorer.chaos_test.tracing import WriteLog, watching_requests
from tenfold.extensions.explorer.chaos_test.work import watching_work
from tenfold.extensions.explorer.dependencies.proxy import Proxy
from tenfold.extensions.explorer.gating.job_queues.in_use import JobQueues
from tenfold.extensions.explorer.gating.waiting_work import describe_wait
from tenfold.extensions.explorer.runtime.experiment import Experiment, Scope, StopCondition
from tenfold.extensions.explorer.runtime.ports import ExperimentPorts
from tenfold.extensions.explorer.runtime.program import SCRATCH, Program, Progress, prepare_commands
from tenfold.extensions.explorer.runtime.source_files import possible_protocols
from tenfold.extensions.explorer.runtime.warm_up import start_postgres, warm_up

HEAL_TIMEOUT_S = 60.0
POLL_S = 0.02
JOURNAL_FILE = "command-faults.jsonl"


async def run_experiment(experiment: Experiment, cluster: ClusterHandle, out: Path, progress: Progress) -> Outcome:
    """Run an experiment on a running cluster. The commands' output goes to `out`/logs.

    No command is left running when this returns or is cancelled. After a cancellation, the cluster may have faults.
    """
    await _start_protocols(experiment, cluster, progress)
    started_s = time.time()
    journal = Path.cwd() / out / "logs" / JOURNAL_FILE
    _, unavailable = cluster.endpoints()  # the protocols that failed to start, each with the reason
    unavailable_notes = unavailable_text(cluster.settings.protocols, unavailable)
    writes = WriteLog()
    async with AsyncExitStack() as stack:
        ports = stack.enter_context(closing(ExperimentPorts(experiment)))
        variables = {**experiment.env, JOURNAL_VARIABLE: str(journal)}
        commands = prepare_commands(replace(experiment, env=variables), cluster, out, ports)
        program = Program(experiment, commands, ports, progress)
        proxies = await stack.enter_async_context(ports.dependencies.serving(out / SCRATCH))
        await stack.enter_async_context(program.serving())
        sample_log = await stack.enter_async_context(sampling(cluster, experiment.duration_s))
        primaries = await stack.enter_async_context(watching_primary(cluster))
        silences = await stack.enter_async_context(watching_shards(cluster))
        stack.push_async_callback(commands.stop_all)
        clients = HttpClients(experiment, program.front_proxies, out / SCRATCH)
        run = _Run(experiment, cluster, program, clients, proxies, sample_log, progress)
        stack.push_async_callback(run.stop)
        if any(aims_at_worker(fault, experiment) for fault in (*experiment.faults, *experiment.timeline)):
            await stack.enter_async_context(watching_work(cluster, commands, run.injector.work))
        # Tracing costs the nodes time, so only a scripted scenario gets the report's diagrams.
        if any(fault.scope is Scope.SERVICE for fault in experiment.timeline):
            await stack.enter_async_context(watching_requests(cluster, writes.add))
        await run.perform()
        waits = await _describe_waiting_work(cluster, run.injector.work.job_queues) if program.failures else []
    heals_s = [*run.heals_s, time.time()]
    run.injector.injected += to_fault_records(read_journal(journal, cluster.settings.cluster_id), heals_s)
    await run.injector.collect_hits(sample_log)
    # A fault that is aimed at client requests counts only if it met one.
    faults = sorted((fault for fault in run.injector.injected if fault.counts), key=lambda fault: fault.start_s)
    return Outcome(
        experiment,
        started_s,
        time.time(),
        injected=faults,
        http=clients.result([period for fault in faults for period in fault.active_periods]),
        primaries=primaries,
        timeline_start_s=run.injector.timeline_start_s,
        silences=silences,
        has_started=run.has_started,
        runs=[command.record() for command in commands.started],
        samples=sample_log.samples,
        traffic=run.traffic,
        traced=writes.requests,
        failures=program.failures,
        recovery_error=run.recovery_error,
        # A protocol that failed to start is mentioned only if a command failed, as a possible cause.
        notes=[
            *(unavailable_notes if program.failures else []),
            *run.injector.problems,
            *program.describe_crashes(),
            *waits,
        ],
    )


async def _start_protocols(experiment: Experiment, cluster: ClusterHandle, progress: Progress) -> None:
    """Start Postgres if the program seems to need it, and for a server, whose latency is measured, the others too."""
    protocols = possible_protocols(experiment)
    faults = (*experiment.faults, *experiment.timeline)
    if "postgres" in protocols or any(PRIMARY in fault.targets and fault.scope is Scope.NODE for fault in faults):
        progress("starting Postgres")
        await start_postgres(cluster)
    if experiment.servers and isinstance(cluster, LocalCluster):
        await warm_up(cluster, protocols)


async def _describe_waiting_work(cluster: ClusterHandle, job_queues: JobQueues) -> list[str]:
    """Return a note if a job queue still has jobs that it will deliver after a timeout."""
    with suppress(TenfoldError):
        if cluster.is_local and any(job_queues):
            async with create_client(cluster) as client:
                if keys := job_queues.parked_jobs(await dump(client)):
                    return [f"{describe_wait(keys)}, so it may not be lost"]
    return []


class _Run:
    """Performs one run and records what went wrong in it.

    `recovery_error` says why the cluster did not become healthy after the faults, and is "" otherwise.
    """

    def __init__(
        self,
        experiment: Experiment,
        cluster: ClusterHandle,
        program: Program,
        clients: HttpClients,
        proxies: Mapping[str, Proxy],
        sample_log: SampleLog,
        progress: Progress,
    ) -> None:
        self.recovery_error = ""
        self.has_started = False
        self.traffic = Traffic()
        self.heals_s: list[float] = []
        """The Unix times at which all faults were ended."""
        self._clients = clients
        self._first_sample = 0
        self._experiment = experiment
        self._cluster = cluster
        self._program = program
        self._proxies = proxies.values()
        self._sample_log = sample_log
        self._progress = progress
        self.injector = Injector(experiment, cluster, program, proxies)

    async def perform(self) -> None:
        """Run the setup, the program under faults, the drain and the check.

        The run ends early if the setup or the program's start fails, or if the cluster does not recover. After any
        other failure, the drain and the check still run.
        """
        if not await self._program.run_step("setup", self._experiment.setup):
            return
        self.has_started = await self._program.start(self._arm)
        if not self.has_started or self._clients.login_error:
            return
        await self._program.wait_until_started()
        self.injector.start()
        self._clients.start_load()
        await self._wait_for_end_of_faults()
        await self.injector.stop()
        if not self._experiment.faults and not self._experiment.timeline:
            await self._wait_for_command()  # Any fault is then the command's own, and healing would take it away.
        await self._heal()
        await self._sample_log.take()
        if not self.recovery_error:
            await self._wait_for_program()
        await self._clients.finish()
        await self._sample_log.take()
        self.traffic = count_traffic(self._sample_log.samples[self._first_sample :], self._proxies)
        if self.recovery_error:
            return
        await self._program.run_step("drain", self._experiment.drain)
        await self._program.run_step("invariant", self._experiment.invariant)
        self._clients.log.mark_file_unread()
        await self._program.run_step("check", self._experiment.check)
        self._clients.has_check_read_acknowledged = self._clients.log.was_file_read()

    async def stop(self) -> None:
        """Stop injecting faults and restarting processes."""
        for replica in self._program.replicas:
            replica.stop_restarting()
        await self._clients.cancel()
        await self.injector.stop()

    # -- under faults --------------------------------------------------------------------------------------------------

    async def _arm(self) -> None:
        """Log the load in, and then put the faults in place that hit client requests."""
        await self._clients.log_in()
        if self._clients.login_error:
            return
        await self._sample_log.take()
        self._first_sample = len(self._sample_log.samples)
        for proxy in self._proxies:
            proxy.request_count = proxy.write_count = 0
        self._clients.start_recording()
        await self.injector.arm()

    async def _wait_for_end_of_faults(self) -> None:
        """Wait until the experiment's duration has passed or the program is over."""
        deadline_s = time.monotonic() + self._experiment.duration_s
        while time.monotonic() < deadline_s:
            if self._is_program_over():
                self._clients.stop_load_early()
                return
            await asyncio.sleep(POLL_S)

    def _is_program_over(self) -> bool:
        """Return whether more faults would be pointless, because the program has finished or failed.

        The program has finished once the main command, if there is one, has succeeded and all replicas have ended. With
        `until: command`, only the replicas of processes with `wait`, which must exit by themselves, need to have ended.
        A server need not end either if the command was its only client. A load continues even if its server has exited,
        because those requests fail.
        """
        if any(replica.is_broken for replica in self._program.replicas):
            return True
        if self._program.command is not None and not self._program.command.succeeded:
            return self._program.command.ending is not None  # It has either failed or is still running.
        awaited = self._program.replicas
        if self._experiment.until is StopCondition.COMMAND:
            awaited = [replica for replica in awaited if replica.process.wait]
        elif self._experiment.load is not None:
            return False
        elif self._program.command is not None:
            awaited = [replica for replica in awaited if replica.process.wait or not replica.process.serves]
        return all(replica.has_ended for replica in awaited)

    # -- after the faults ----------------------------------------------------------------------------------------------

    async def _heal(self) -> None:
        """Undo all faults and wait until the cluster is healthy. If that fails, set `recovery_error`."""
        self.heals_s.append(time.time())
        for proxy in self._proxies:
            proxy.heal()
        try:
            await self._cluster.faults.heal()
            await wait_until_converged(self._cluster, HEAL_TIMEOUT_S)
        except (RecoveryError, TenfoldError) as error:
            self.recovery_error = str(error)

    async def _wait_for_command(self) -> None:
        """Wait until the command has ended, if there is one. It is killed after the experiment's timeout."""
        if self._program.command is not None and self._program.command.ending is None:
            self._progress(f"the duration has ended; waiting up to {self._experiment.timeout_s:g} s for the command")
            await self._program.command.finish(self._experiment.timeout_s)

    async def _wait_for_program(self) -> None:
        """Wait until the command and the processes with `wait` have ended, and the other processes are working.

        Each gets the experiment's timeout and is killed after it. The first failure is recorded and ends the wait.
        """
        for replica in self._program.replicas:
            replica.limit_crashes()
        await self._wait_for_command()
        if self._program.command is not None and not self._program.command.succeeded:
            self._program.fail(self._program.command)
            return
        for replica in self._program.replicas:
            if replica.process.serves and not replica.process.wait and not replica.has_ended:
                # The check may call the server, so a replica that was killed must be back.
                if not await self._program.wait_until_answering(replica, time.monotonic() + self._experiment.timeout_s):
                    return
                continue
            condition = replica.wait_until_ended() if replica.process.wait else replica.wait_until_working()
            try:
                await asyncio.wait_for(condition, self._experiment.timeout_s)
            except TimeoutError:
                replica.stop_restarting()
                await replica.current.kill("timed out")
                self._program.fail(replica.current)
                return
            if replica.is_broken:
                self._program.fail(replica.current)
                return
