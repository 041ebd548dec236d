"""This node's Postgres server: its data directory, its process and the queries that the election needs.

The nodes elect one of their servers as the primary, for a numbered *term* (election.py). The others are standbys. The
*relay* is the socket through which this node forwards the primary's WAL to its server (relay.py). A *quorum* is a
value of `synchronous_standby_names`, which says which standbys must confirm a commit. The server's files and sockets
are in the *Postgres folder*, inside the node's folder.

Invariants:

- The server listens only on a socket in a folder that no other user may enter, so whoever reaches it is trusted.
- It starts as a standby that gets WAL only through the relay. Closing the relay stops its WAL from growing.
- It starts with a quorum that cannot be met, so it acknowledges nothing until the election makes it the primary.
- It dies with its node.

Postgres refuses to run as root, so root starts it as `nobody`. The server reaches its files through an inherited
descriptor of the Postgres folder, because the parent folders may be closed to `nobody`, and may be moved.
"""

import asyncio
import atexit
import contextlib
import ctypes
import os
import pwd
import shutil
import signal
import subprocess
from collections.abc import Awaitable
from pathlib import Path

import structlog

from tenfold.cluster.protocols import USER
from tenfold.extensions.postgres.engine import processes, programs, roles, settings, timing
from tenfold.extensions.postgres.engine.diagnosis import Diagnosis, explain_exit, is_transient
from tenfold.extensions.postgres.engine.election import Position
from tenfold.extensions.postgres.engine.errors import (
    CANNOT_CONNECT_NOW,
    IO_ERROR,
    SYSTEM_ERROR,
    UNDEFINED_FILE,
    ServerError,
)
from tenfold.extensions.postgres.engine.ports import ReplicationStatus
from tenfold.extensions.postgres.engine.processes import POLL_S, SAME_USER
from tenfold.extensions.postgres.engine.programs import DATA, FOLDER, Programs
from tenfold.extensions.postgres.engine.server_log import LogReader
from tenfold.extensions.postgres.engine.settings import IMPOSSIBLE_QUORUM, SUPERUSER
from tenfold.extensions.postgres.engine.sockets import HANDOFF_SOCKET, RELAY_SOCKET, SERVER_SOCKET, peer_of, peer_socket
from tenfold.extensions.postgres.engine.superuser import query
from tenfold.extensions.postgres.engine.sync_marks import MARKS, SEGMENT_BYTES, raise_term_mark, read_term_mark
from tenfold.extensions.postgres.engine.tunnels import Tunnels, probe_server
from tenfold.node.faults.node_faults import NodeFaults

NEW_DATA = FOLDER / "new"
"""A data directory that is being created or copied."""
OLD_DATA = FOLDER / "old"
"""The previous data directory, while the new one takes its place."""
OLD_MARKS = OLD_DATA / MARKS.name
"""The sync marks of the previous data, which are deleted or restored with it."""
ALTER_SYSTEM_DRAFT = DATA / "postgresql.auto.conf.tmp"
"""ALTER SYSTEM writes this file first, so it fails if a directory has that name. Its settings would override the
quorum, and only versions from 17 on have `allow_alter_system`. Base backups omit the name."""
EXTENSION_PATH_SINCE_MAJOR = 18
"""From this version on, `extension_control_path` lets the node mark extensions as trusted."""
STOP_WITHIN_S = 10.0
"""After this, a server that is shutting down is killed."""
EXIT_POLL_S = POLL_S / 5
"""How often a wait checks whether a process has exited."""

RECOVERY_PROGRESS = """
    select pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(), wait_event, current_setting('tenfold.term', true)
    from pg_stat_activity where backend_type = 'startup' and not exists (select from pg_stat_wal_receiver)
    union all select null, null, null, null where pg_is_in_recovery()
"""
"""Queries how far a standby has received and replayed WAL, what it waits for, and its term.

The `union all` adds a row of NULLs on every standby, which is the only row while a WAL receiver runs. A primary
returns no row.
"""
WAITING_FOR_WAL = ("RecoveryWalStream", "RecoveryRetrieveRetryInterval")
"""The wait events of a startup process that has replayed everything."""

STREAMING_STANDBYS = """
    select application_name,
        reply_time > pg_conf_load_time() + interval '100ms' and current_setting('synchronous_standby_names') = %s
    from pg_stat_replication where state = 'streaming' and application_name <> 'pg_basebackup'
"""
"""Queries the name of each streaming standby, and whether its WAL sender uses the given quorum.

A WAL sender reloads its settings before it handles a reply, so a reply after the reload proves that it has.
"""

PROMPT_STANDBYS = "select pg_logical_emit_message(true, 'tenfold', '')"
"""Commits an empty WAL record, to which the standbys reply at once. Idle ones reply only once a second."""

log = structlog.get_logger("postgres")


class Server:
    """Controls the Postgres server of `node`. `secret` is the clients' password; if empty, none is required.

    `tunnels` lead to the other nodes' servers, and are None if all nodes run on this host. `faults` holds the network
    and disk faults that are injected into this node. With `has_superuser_clients`, the default role is a superuser. The
    methods raise ServerError if the server or one of its programs fails.
    """

    def __init__(
        self,
        node: str,
        secret: str,
        faults: NodeFaults | None = None,
        tunnels: Tunnels | None = None,
        *,
        has_superuser_clients: bool = False,
        is_disposable: bool = False,
    ) -> None:
        """Prepare the Postgres folder and find the programs, without starting the server. Needs a running event loop.

        This also recovers from an interrupted replacement of the data directory, and writes the authentication rules.
        """
        self.node = node
        self.has_superuser_clients = has_superuser_clients
        self.is_disposable = is_disposable
        """Whether its data need not survive a crash of the host, so that nothing is synced."""
        self.used_databases: set[str] = set()
        """Those that may have changed since a snapshot was last saved or restored, which clears this."""
        self._tunnels = tunnels
        self._faults = faults or NodeFaults(node)
        self._faults.on_change.append(self._update_apply_delay)
        self._apply_delay_ms = 0
        self._is_finishing_replay = False
        self._uid = pwd.getpwnam("nobody").pw_uid if os.geteuid() == 0 else SAME_USER
        FOLDER.mkdir(0o700, exist_ok=True)
        if self._uid != SAME_USER:
            os.chown(FOLDER, self._uid, -1)  # -1 keeps the group
        self._folder_fd = os.open(FOLDER, os.O_RDONLY | os.O_DIRECTORY)
        self._folder = f"/proc/self/fd/{self._folder_fd}"
        self.socket_path = f"{self._folder}/{SERVER_SOCKET}"
        self.relay_path = f"{self._folder}/{RELAY_SOCKET}"
        self.handoff_path = f"{self._folder}/{HANDOFF_SOCKET}"
        """The socket on which other nodes pass their client connections to this one."""

        if not DATA.exists() and OLD_DATA.exists():  # the node died between the renames of `_install_new_data`
            if OLD_MARKS.exists():
                OLD_MARKS.rename(MARKS)
            OLD_DATA.rename(DATA)
        self._diagnosis = Diagnosis(self.socket_path)
        self._cleanup_task = asyncio.create_task(_remove_tree(OLD_DATA))  # not awaited, since it may take seconds
        _write_atomically("clients.conf", settings.render_authentication_rules(require_password=bool(secret)))
        if not (FOLDER / settings.USER_SETTINGS_FILE).exists():
            self.write_user_settings("")
        self._programs = _find_programs()
        self._quorum = IMPOSSIBLE_QUORUM
        self._process: subprocess.Popen[bytes] | None = None
        atexit.register(self._stop_at_exit)

    @property
    def major(self) -> int:
        """The major version of Postgres."""
        return self._programs.major

    @property
    def has_data(self) -> bool:
        return DATA.exists()

    @property
    def node_exists(self) -> bool:
        """False once the node's folder is being removed. Nothing may be written there any more."""
        return Path("node.json").exists()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def has_crashed(self) -> bool:
        """Whether the process has exited without a call of `stop`."""
        return self._process is not None and not self.is_running

    @property
    def damage(self) -> str:
        """What is known to be wrong with the data, or ""."""
        return self._diagnosis.finding or self._diagnosis.start_failure

    async def look_for_damage(self) -> None:
        """Update `damage` with what the server has logged since the last call, and keep the commit marks current."""
        self._diagnosis.commit_marks.update()
        await self._diagnosis.read_log()

    async def mark_term(self, term: int) -> None:
        """Copy the server's term to the term mark, unless that has reached `term`. This raises nothing."""
        with contextlib.suppress(ServerError, OSError):  # includes TimeoutError
            if self.is_disposable or not self.is_running or read_term_mark() >= term:
                return
            async with asyncio.timeout(timing.UNRESPONSIVE_AFTER_S):
                [(stored_term,)] = await query(self.socket_path, "select current_setting('tenfold.term', true)")
            raise_term_mark(int(stored_term or 0))

    # -- the data directory -------------------------------------------------------------------------------------------

    async def create_data(self) -> None:
        """Stop the server and replace its data with empty databases."""
        await self.stop(signal.SIGQUIT)
        await _remove_tree(NEW_DATA)
        self._programs = _find_programs()
        options = [
            f"--pgdata={self._folder}/{NEW_DATA.name}",
            f"--username={SUPERUSER}",
            "--auth=trust",
            "--encoding=UTF8",
            "--data-checksums",
            "--no-sync",
            f"--wal-segsize={SEGMENT_BYTES >> 20}",
            "--no-instructions",
            "--locale=C",
        ]
        for locale_options in settings.locale_options(self._programs.major):
            if await self._run_program("initdb", *options, *locale_options):
                await self._install_new_data()
                return
        raise ServerError(SYSTEM_ERROR, "initdb failed, see postgres.log")

    async def copy_from_primary(self) -> None:
        """Replace the data with a base backup of the relay's target. The old data stays until the copy is complete.

        The caller must stop the server first, because this replaces its data directory, and start it again afterwards.
        """
        await _remove_tree(NEW_DATA)
        self._programs = _find_programs()  # the cluster may have created its data since the last search
        options = [
            f"--host={self._folder}",
            "--port=2",  # the relay
            f"--username={SUPERUSER}",
            f"--pgdata={self._folder}/{NEW_DATA.name}",
            "--checkpoint=fast",
            "--wal-method=stream",
            "--no-sync",
        ]
        if not await self._run_program("pg_basebackup", *options):
            raise ServerError(SYSTEM_ERROR, "pg_basebackup failed, see postgres.log")
        if b"BACKUP FROM: standby" in (NEW_DATA / "backup_label").read_bytes():
            # Such a copy ends where the source last wrote a page, which may be before acknowledged commits.
            raise ServerError(CANNOT_CONNECT_NOW, "the copied server was not the primary")
        await self._install_new_data()

    async def _install_new_data(self) -> None:
        """Make NEW_DATA durable and rename it to DATA. A crash at any point leaves a complete data directory."""
        syncfs = ctypes.CDLL(None, use_errno=True).syncfs  # faster than an fsync of each file
        if not self.is_disposable and await asyncio.to_thread(syncfs, self._folder_fd) != 0:
            raise ServerError(IO_ERROR, "syncing the disk failed, see the kernel log")
        await _remove_tree(OLD_DATA)
        if DATA.exists():
            DATA.rename(OLD_DATA)
            if MARKS.exists():
                MARKS.rename(OLD_MARKS)
        else:
            shutil.rmtree(MARKS, ignore_errors=True)
        NEW_DATA.rename(DATA)
        self._diagnosis = Diagnosis(self.socket_path)
        await asyncio.to_thread(os.fsync, self._folder_fd)
        self._cleanup_task = asyncio.create_task(_remove_tree(OLD_DATA))

    def remove_sockets(self) -> None:
        """Delete the node's own sockets, because a program that copies the folder would fail on them.

        The tunnels to other hosts stop accepting connections too.
        """
        for path in (self.relay_path, self.handoff_path):
            Path(path).unlink(missing_ok=True)
        if self._tunnels is not None:
            self._tunnels.close()

    # -- the process --------------------------------------------------------------------------------------------------

    def configure(self, quorum: str) -> None:
        """Write the settings with `quorum` as `synchronous_standby_names`, and make a running server reload them.

        The file is outside the data directory, because that is copied between nodes.
        """
        self._quorum = quorum
        text = settings.render_settings(
            self._programs.major,
            self._folder,
            self.node,
            quorum,
            has_statistics_library=self._programs.has_library("pg_stat_statements"),
        )
        if self.is_disposable:
            text += settings.WITHOUT_DURABILITY
        self._apply_delay_ms = self._injected_lag_ms()
        if self._apply_delay_ms:
            text += f"\nrecovery_min_apply_delay = {self._apply_delay_ms}\n"
        _write_atomically("tenfold.conf", text)
        if self._process is not None and self.is_running:
            self._process.send_signal(signal.SIGHUP)

    def injected_sync_delay(self) -> Awaitable[float] | None:
        """Return the wait of a commit for a `slow-disk` fault, if any. With standbys, the relay delays it instead."""
        return self._faults.disk.delay_sync() if self._faults.disk.slow and not self._quorum else None

    def _injected_lag_ms(self) -> int:
        """Return how far a `stale-reads` fault makes a standby lag. An election must not wait for that."""
        rules = [] if self._is_finishing_replay else self._faults.lasting_rules("postgres")
        return round(1000 * max((rule.amount_s for rule in rules), default=0))

    def _update_apply_delay(self) -> None:
        if self.is_running and self._injected_lag_ms() != self._apply_delay_ms:
            self.configure(self._quorum)

    def read_user_settings(self) -> str:
        return (FOLDER / settings.USER_SETTINGS_FILE).read_text(errors="replace")

    def write_user_settings(self, text: str) -> None:
        """Replace the file with the Postgres settings that users have changed.

        The settings apply when the server next starts or reloads.
        """
        _write_atomically(settings.USER_SETTINGS_FILE, text)

    def program_path(self, program: str) -> str:
        return str(self._programs.folder / program)

    async def start(self, *, as_primary: bool = False) -> None:
        """Start the server and wait until it answers, which a standby does once its data is consistent.

        It starts with IMPOSSIBLE_QUORUM. `as_primary` is only for data that `create_data` has just made.
        """
        if not as_primary:
            (DATA / "standby.signal").touch()
        if self.has_superuser_clients:
            ALTER_SYSTEM_DRAFT.mkdir(exist_ok=True)
        if not self.is_disposable:
            MARKS.mkdir(exist_ok=True)
            self._diagnosis.commit_marks.update()
        self.configure(IMPOSSIBLE_QUORUM)
        start_log = LogReader()
        options = ["-D", f"{self._folder}/{DATA.name}", "-c", f"config_file={self._folder}/tenfold.conf"]
        self._process = await self._spawn("postgres", *options, death_signal=signal.SIGQUIT)
        obstacle = await self._wait_until_ready(self._process.pid, start_log)
        self._diagnosis.start_failure = obstacle and f"it does not start ({obstacle})"
        if obstacle:
            if self.is_running:
                await self.stop(signal.SIGQUIT)
            raise ServerError(IO_ERROR, f"the server does not start: {obstacle}")

    async def _wait_until_ready(self, pid: int, start_log: LogReader) -> str:
        """Return "" once the starting server answers, or else why it never will. Recovery may take any time."""
        stuck_polls = 0  # A count, because a pause of the node must not look like a server that is stuck.
        while self.is_running:
            await asyncio.sleep(POLL_S)
            # Any answer shows that the server is ready. This one also says where its extensions are.
            try:
                [(share_folder,)] = await query(
                    self.socket_path, "select setting from pg_config where name = 'SHAREDIR'"
                )
            except ServerError as error:
                lacks_wal = error.code == CANNOT_CONNECT_NOW and processes.is_waiting_for_primary(pid)
                stuck_polls = stuck_polls + 1 if lacks_wal or not is_transient(error) else 0
                if stuck_polls * POLL_S > timing.BROKEN_AFTER_S:
                    return "its WAL ends before its data is consistent" if lacks_wal else str(error)
            else:
                if self._programs.major >= EXTENSION_PATH_SINCE_MAJOR:
                    _mark_extensions_trusted(Path(share_folder, "extension"))
                return ""
        return explain_exit(start_log)

    async def stop(self, shutdown_signal: signal.Signals = signal.SIGINT) -> None:
        """Stop the server. SIGINT lets it send all its WAL to the standbys first, and SIGQUIT stops it at once.

        A server that has not stopped after STOP_WITHIN_S is killed.
        """
        if self._process is None:
            return
        self._process.send_signal(shutdown_signal)
        self._process.send_signal(signal.SIGCONT)  # in case it is paused
        try:
            async with asyncio.timeout(STOP_WITHIN_S):
                while self.is_running:
                    await asyncio.sleep(EXIT_POLL_S)
        except TimeoutError:
            self._process.kill()
            self._process.wait()
        self._process = None
        if self.node_exists:
            self._diagnosis.commit_marks.update()  # A clean shutdown ends with a checkpoint.

    def _stop_at_exit(self) -> None:
        """Stop the server at once, and wait for it, if the node's process exits without having called `stop`."""
        if self._process is not None and self.is_running:
            self._process.send_signal(signal.SIGQUIT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(STOP_WITHIN_S)

    async def _spawn(self, program: str, *arguments: str, death_signal: signal.Signals) -> subprocess.Popen[bytes]:
        """Start a Postgres program as the server's user. It receives `death_signal` if the node's process dies."""
        command = [self.program_path(program), *arguments]
        return await processes.spawn(command, uid=self._uid, folder_fd=self._folder_fd, death_signal=death_signal)

    async def _run_program(self, program: str, *arguments: str) -> bool:
        """Run a Postgres program to its end and return whether it succeeded. Cancelling the call kills it."""
        process = await self._spawn(program, *arguments, death_signal=signal.SIGKILL)
        try:
            while process.poll() is None:
                await asyncio.sleep(EXIT_POLL_S)
        finally:
            process.kill()  # This matters only after a cancellation. It does nothing to a process that has ended.
        return process.returncode == 0

    # -- queries ------------------------------------------------------------------------------------------------------

    async def read_wal_end(self) -> Position:
        """Return where the WAL of this standby ends. The relay must be closed.

        Raises ServerError if the server is not a standby, or while a `disk-full` fault is injected. Its code is
        DATA_CORRUPTED if the server has lost WAL that it had acknowledged.

        This waits until the WAL receiver has exited, because it may still write what arrived before the relay closed.
        It also waits until everything is replayed, because the term is read from the data.
        """
        self._refuse_if_disk_is_full()
        self._is_finishing_replay = True
        try:
            self._update_apply_delay()
            return await self._wait_for_end_of_replay()
        finally:
            self._is_finishing_replay = False
            self._update_apply_delay()

    async def _wait_for_end_of_replay(self) -> Position:
        previous_replayed_lsn = None
        while True:
            with self._diagnosis.expecting_success("report the end of its WAL"):
                rows = await query(self.socket_path, RECOVERY_PROGRESS)
            if not rows:
                raise ServerError(CANNOT_CONNECT_NOW, "the server is not a standby")
            received_lsn, replayed_lsn, wait_event, term = rows[0]  # The row of NULLs is first only if it is alone.
            is_idle = wait_event in WAITING_FOR_WAL
            # A session reads the term when it starts. Only a second equal reading proves that replay had ended by then.
            if is_idle and replayed_lsn == previous_replayed_lsn:
                await self._diagnosis.check_replayed(_parse_lsn(replayed_lsn))
                end_lsn = max(_parse_lsn(received_lsn), _parse_lsn(replayed_lsn))
                return Position(max(int(term or 0), read_term_mark()), end_lsn)
            previous_replayed_lsn = replayed_lsn if is_idle else None
            await asyncio.sleep(POLL_S)

    async def promote(self) -> None:
        """Turn this standby into a primary.

        Raises ServerError if that takes longer than the 60 s that `pg_promote` waits. The promotion may still finish
        later, so the caller must then stop the server.
        """
        [(is_promoted,)] = await query(self.socket_path, "select pg_promote()")
        if not is_promoted:
            raise ServerError(CANNOT_CONNECT_NOW, "the promotion did not finish in time, see postgres.log")

    async def read_replication_status(self) -> ReplicationStatus:
        """Return which standbys stream from this primary, and whether the configured quorum is in force.

        Raises ServerError while a `disk-full` fault is injected.
        """
        self._refuse_if_disk_is_full()
        with self._diagnosis.expecting_success("list its standbys"):
            rows = await query(self.socket_path, STREAMING_STANDBYS, [self._quorum])
        quorum_in_force = all(has_reloaded for _, has_reloaded in rows)
        if not quorum_in_force:
            await query(self.socket_path, PROMPT_STANDBYS, synchronous_commit="local")
        return ReplicationStatus(streaming=[name for name, _ in rows], quorum_in_force=quorum_in_force)

    def _refuse_if_disk_is_full(self) -> None:
        """Fail under a `disk-full` fault, so that this server neither stays nor becomes the primary."""
        if self._faults.disk.full:
            raise ServerError(IO_ERROR, "the disk is full")

    async def create_defaults(self) -> None:
        """Create the default role and database, and preinstall the extensions that clients could not create.

        These commits do not wait for standbys. There are none yet, and they will get them in their base backups.
        """
        await query(self.socket_path, roles.CREATE_DEFAULT_ROLE, synchronous_commit="local")
        if self._programs.major < EXTENSION_PATH_SINCE_MAJOR:
            await query(
                self.socket_path,
                roles.compose_install_extensions(roles.EXTRA_TRUSTED_EXTENSIONS, is_superuser=False),
                database="template1",
                search_path="public",
                synchronous_commit="local",
            )
        await query(self.socket_path, roles.CREATE_DEFAULT_DATABASE, synchronous_commit="local")

    async def commit_term_record(self, term: int, secret: str) -> None:
        """Store `term` in the data, and return when a majority has that commit.

        The same transaction resets the privileges of the clients' default role, and sets its password to `secret`.
        Errors in that part are only logged.
        """
        with self._diagnosis.expecting_success("begin a term"):
            [(errors,)] = await query(
                self.socket_path,
                roles.compose_term_record(term, secret, is_superuser=self.has_superuser_clients),
                lock_timeout="500ms",
                log_min_error_statement="panic",  # this and the next keep the password out of postgres.log
                log_error_verbosity="terse",
            )
        for error in dict.fromkeys(errors.splitlines()):
            log.warning("cannot update the default role", role=USER, error=error)

    async def probe_wal_sender(self, path: str) -> bool:
        """Return whether the server at `path` has a replication connection in this node's name.

        Raises ServerError if that server cannot be reached, even if the cause is an injected network partition.
        """
        if self._faults.network.route(peer_of(path)).is_cut:
            raise ServerError(CANNOT_CONNECT_NOW, f"{peer_of(path)} cannot be reached")
        return bool(await query(path, "select pid from pg_stat_replication where application_name = %s", [self.node]))

    # -- the servers of other nodes -----------------------------------------------------------------------------------

    def socket_of(self, node: str) -> str:
        """Return the socket path at which this node reaches the server of another."""
        return peer_socket(node, SERVER_SOCKET) if self._tunnels is None else self._tunnels.socket_of(node)

    async def probe_listening(self, node: str) -> bool:
        """Return whether another node's server may accept a replication connection.

        On this host, that holds unless the kernel refuses a connection. Across hosts, the server must answer a probe.
        """
        if self._tunnels is None:
            return not await self._refuses_connections(peer_socket(node, SERVER_SOCKET))
        return not self._faults.network.route(node).is_cut and await probe_server(self.socket_of(node))

    async def probe_certainly_dead(self, node: str) -> bool:
        """Return whether another node's process has ended. Only the kernel of its own host can prove that.

        Across hosts, a refused connection may come from a firewall, while that node still serves its clients.
        """
        return self._tunnels is None and await self._refuses_connections(peer_socket(node, RELAY_SOCKET))

    async def _refuses_connections(self, path: str) -> bool:
        """Return whether the kernel reports that no process listens on the socket `path`."""
        try:
            await self._faults.network.route(peer_of(path)).wait_until_connectable()
            _, writer = await asyncio.open_unix_connection(path)
            writer.close()
        except ConnectionRefusedError, FileNotFoundError:
            return True
        except OSError:  # any other error does not prove that the process is gone
            return False
        return False


def _find_programs() -> Programs:
    """Return the installation that matches the version of the cluster's data. Raises ServerError."""
    try:
        return programs.find()
    except LookupError as error:
        raise ServerError(UNDEFINED_FILE, str(error)) from None


def _mark_extensions_trusted(system_extensions: Path) -> None:
    """Shadow the extra trusted extensions with control files that let clients create them. Needs Postgres 18."""
    overrides = FOLDER / "extension"
    shutil.rmtree(overrides, ignore_errors=True)
    overrides.mkdir(0o755)
    for name in roles.EXTRA_TRUSTED_EXTENSIONS:
        control_file = system_extensions / f"{name}.control"
        if not control_file.exists():
            continue
        for script in system_extensions.glob(f"{name}--*.sql"):
            (overrides / script.name).symlink_to(script)
        _write_atomically(f"extension/{control_file.name}", control_file.read_text() + "\ntrusted = true\n")


def _write_atomically(name: str, text: str) -> None:
    """Replace the file `name` in the Postgres folder, so that the server never reads half of it."""
    temporary = FOLDER / f"{name}.new"
    temporary.write_text(text)
    temporary.chmod(0o644)
    temporary.rename(FOLDER / name)


async def _remove_tree(folder: Path) -> None:
    await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)


def _parse_lsn(text: str | None) -> int:
    """Return the byte offset of an LSN such as `16/B374D848`, or 0 for NULL."""
    high, low = (text or "0/0").split("/")
    return (int(high, 16) << 32) + int(low, 16)
