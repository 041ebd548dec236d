"""One boot of the machine: run `tenfold up`, verify the ledger, write more, and exit at the moment of the power cut.

A *moment* is a method that brings a situation about and returns in the middle of it, with a description. Where the
situation is too short to be observed from outside, a failpoint kills one node in it, and the others follow at once.
A moment that never comes fails the boot.
"""

import asyncio
import logging
import os
import random
import subprocess
import sys
import traceback
from contextlib import suppress
from pathlib import Path

from tenfold.chaos.base.convergence import wait_until_converged
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.health import changing_shards
from tenfold.cluster.local.launcher import poll_until
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.extensions.postgres.engine.programs import DATA, FOLDER
from tenfold.node.storage import failpoints
from tenfold.node.storage.disk import sync_file_system
from tenfold.node.storage.sync_mark import LOG_MARK_PATH

TIMEOUT_S = 120
WRITES_MIN = 3
"""Each service acknowledges this many writes before a moment is brought about."""
BALLAST_BYTES = 512 * 1024
BALLAST_WRITES_FOR_SNAPSHOT = 32
"""Four times the log that a shard keeps."""


def failpoints_of(*groups):
    return [name for name in failpoints.NAMES if name.partition(".")[0] in groups]


class Boot:
    def __init__(self, directory, ledger_folder, nodes, seed):
        self.directory = directory
        self.ledger_folder = ledger_folder
        self.up_command = [Path(sys.executable).with_name("tenfold"), "up", "--dir", directory]
        if not (directory / "cluster.json").exists():
            self.up_command += ["--nodes", nodes, "--shards", "3"]
        self.random = random.Random(seed)

    def _start_up(self, *wrapper):
        return subprocess.Popen(
            [*wrapper, *self.up_command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    async def check(self, *wrapper):
        """Start the cluster, and require every acknowledged write and every replica to be back."""
        up = self._start_up(*wrapper)
        from tests.process.power.ledger import Clients, Ledger  # The clients load while the nodes start.

        output, _ = up.communicate(timeout=TIMEOUT_S)
        assert up.returncode == 0, f"tenfold up failed: {output}"
        self.cluster = LocalCluster.at(self.directory)
        self.clients = await asyncio.to_thread(Clients, self.cluster)
        self.ledger = Ledger(self.ledger_folder, self.clients)
        acknowledged, lost = self.ledger.verify()
        for service, keys in lost.items():
            print(f"lost: {service}: {len(keys)} writes, from {keys[0]}")
        assert not lost, "acknowledged writes were lost"
        await wait_until_converged(self.cluster, TIMEOUT_S)
        for node in self.cluster.nodes:  # A repair from the other nodes would hide that this one lost synced data.
            assert b"replica quarantined" not in self.cluster.layout.log_path(node).read_bytes(), node
            assert b"Postgres data is damaged" not in self.cluster.layout.log_path(node).read_bytes(), node
        assert not [*self.directory.glob("n*/state.damaged*")]
        print(f"verified: {acknowledged} writes")

    async def _write_to_every_service(self):
        self.ledger.start_writers()
        await self._wait_for_more_writes()

    async def _wait_for_more_writes(self):
        before = dict(self.ledger.written)

        def slow_services():
            return [name for name, count in self.ledger.written.items() if count < before[name] + WRITES_MIN]

        with suppress(TenfoldError):
            await poll_until(lambda: not slow_services(), TIMEOUT_S, "")
        assert not slow_services(), {name: self.ledger.last_errors.get(name) for name in slow_services()}

    async def _write_ballast(self, count):
        for _ in range(count):
            await asyncio.to_thread(self.clients.native.kv.put, "ballast", os.urandom(BALLAST_BYTES))

    async def _start_with_failpoint(self, node, failpoint):
        os.environ[failpoints.VARIABLE] = failpoint
        try:
            await self.cluster.launcher.start([node])
        except TenfoldError as error:
            assert "signal 9" in error.message, error

    async def _wait_for_failpoint(self, node):
        await poll_until(lambda: node in self.cluster.launcher.down_nodes(), TIMEOUT_S, "the failpoint was not reached")
        assert not self.cluster.layout.shutdown_reason(node)

    async def _wait_for_file(self, pattern):
        await poll_until(lambda: any(self.directory.glob(pattern)), TIMEOUT_S, f"no {pattern}", poll_s=0.001)

    async def first_start(self):
        pattern = self.random.choice(["n1", "n1/node.json", "cluster.json", "n*/state", "n*/log/*", "n*/incarnation"])
        self._start_up()
        await self._wait_for_file(pattern)
        return f"as {pattern} appeared"

    async def first_use(self):
        """Cut while the services create their tables, and Postgres its data directory."""
        await self.check()
        self.ledger.start_writers()
        pattern = self.random.choice([f"n*/{FOLDER}/*/PG_VERSION", f"n*/{DATA}", f"n*/{DATA}/postmaster.pid"])
        await self._wait_for_file(pattern)
        return f"as {pattern} appeared"

    async def recovery(self):
        """Cut again while the nodes recover from the previous cut."""
        failpoint = self.random.choice(failpoints_of("recovery", "segment", "sealed"))
        output, _ = self._start_up("env", f"{failpoints.VARIABLE}={failpoint}").communicate(timeout=TIMEOUT_S)
        assert "signal 9" in output, output
        return f"at {failpoint}"

    async def load(self):
        await self.check()
        await self._write_to_every_service()
        await asyncio.sleep(self.random.uniform(0, 1.5))
        return "while all services wrote"

    async def load_without_fsync(self):
        """The control. What the start has created is synced, so that the cluster comes back and shows its losses."""
        await self.check("eatmydata")
        await self._write_to_every_service()
        for mark in self.directory.glob(f"n*/{LOG_MARK_PATH}"):
            mark.unlink()  # It would expose the skipped syncs, and the node would serve nothing for the ledger to read.
        sync_file_system(self.directory)
        await self._wait_for_more_writes()
        return "while all services wrote"

    async def compaction(self):
        """Cut while a node flushes its state to RocksDB and deletes the log segments that this covers."""
        await self.check()
        node = self.random.choice(self.cluster.nodes)
        failpoint = self.random.choice(failpoints_of("flush", "release"))
        await self.cluster.kill(node)
        await self._start_with_failpoint(node, failpoint)
        if node not in self.cluster.launcher.down_nodes():  # A start also deletes segments.
            await self._write_to_every_service()
            self.background = asyncio.create_task(self._write_ballast(sys.maxsize))
        await self._wait_for_failpoint(node)
        return f"at {failpoint} of {node}"

    async def snapshot(self):
        """Cut while a node that has fallen behind the leader's log installs a snapshot."""
        await self.check()
        await self._write_to_every_service()
        node = self.random.choice(self.cluster.nodes)
        failpoint = self.random.choice(failpoints_of("install"))
        await self.cluster.kill(node)
        await self._write_ballast(BALLAST_WRITES_FOR_SNAPSHOT)
        await self._start_with_failpoint(node, failpoint)
        await self._wait_for_failpoint(node)
        return f"at {failpoint} of {node}"

    def _postgres_primaries(self):
        with_data = [node for node in self.cluster.nodes if (self.directory / node / DATA).exists()]
        return [node for node in with_data if not (self.directory / node / DATA / "standby.signal").exists()]

    async def failover(self):
        """Kill the Postgres primary, and cut when a standby has been promoted, or has made its first commit."""
        await self.check()
        await self._write_to_every_service()
        await poll_until(lambda: len(self._postgres_primaries()) == 1, TIMEOUT_S, "no single primary")
        await self.cluster.kill(*self._postgres_primaries())
        await poll_until(lambda: len(self._postgres_primaries()) > 1, TIMEOUT_S, "no standby was promoted")
        if self.random.random() < 0.5:
            return "at the promotion"
        commits = self.ledger.written["postgres"]
        await poll_until(lambda: self.ledger.written["postgres"] > commits, TIMEOUT_S, "no commit")
        return "at the new primary's first commit"

    async def move(self):
        """Add a node and drain another, and cut at one of the first steps of the replicas' moves."""
        await self.check()
        await self._write_to_every_service()
        node = self.random.choice(self.cluster.nodes)
        await self.cluster.add()
        epoch = (await self.cluster.shard_map()).epoch + self.random.randint(1, 4)
        self.background = asyncio.create_task(self.cluster.drain(node))

        async def is_moving():
            shard_map = await self.cluster.shard_map()
            return shard_map.epoch >= epoch and bool(changing_shards(shard_map))

        await poll_until(is_moving, TIMEOUT_S, "no move was seen")
        return f"while replicas left {node}"


async def main(directory, ledger_folder, nodes, moment, seed):
    """Exit without any cleanup, because the power is cut when this process has ended."""
    logging.disable()  # The drivers log every lost connection.
    sys.stdout.reconfigure(line_buffering=True)
    boot = Boot(Path(directory), Path(ledger_folder), nodes, seed)
    try:
        if description := await getattr(boot, moment.replace("-", "_"))():
            print(f"cut: {moment}, {description}")
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
