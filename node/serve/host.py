"""Implements `tenfold serve`: prepares a host's directory, and turns this process into its node.

The *founders* are the hosts with which a cluster starts, and the first host keeps a record of them, the `Founding`. A
host *enrolls* in a cluster by presenting the join token. The node reads its configuration from node.json.

Every step can be interrupted and repeated, so the same command line serves the first start and all later ones.
"""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NoReturn

import msgspec

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.local import node_command
from tenfold.cluster.local.durable_files import make_directory, replace_file
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.membership.generations import is_later_generation
from tenfold.cluster.security.addresses import is_loopback, split_address
from tenfold.cluster.security.host_directory import NODE_FILE, HostDirectory, TrustFiles
from tenfold.cluster.security.succession import predecessor_hashes
from tenfold.node.config import NodeConfig, check_founding_settings, read_config
from tenfold.node.serve.duplicates import check_not_running_elsewhere
from tenfold.node.serve.first_host import create_cluster, gather_founders
from tenfold.node.serve.founding import read_founding
from tenfold.node.serve.joining import Enrollment, may_join, missing_token
from tenfold.node.serve.options import METRICS, NewCluster, ServeOptions, check_fixed_setting, check_sharding
from tenfold.node.serve.progress import report
from tenfold.node.serve.removal import find_successor

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
PROBE_TIMEOUT_S = 5.0
SUCCESSOR_TIMEOUT_S = 1.0
"""How long a silent host may delay the start. The running node keeps asking."""


def serve(host: HostDirectory, options: ServeOptions) -> NoReturn:
    """Create or join a cluster if this directory has none yet, and then run the node until it is stopped."""
    _check_options_suit_directory(host, options)
    make_directory(host.root, 0o700)
    _lock(host)
    for signal_number in STOP_SIGNALS:
        signal.signal(signal_number, lambda *_: os._exit(0))  # Nothing needs cleaning up before the node runs.
    node_directory = asyncio.run(_prepare(host, options))
    _run_node(node_directory)


def _check_options_suit_directory(host: HostDirectory, options: ServeOptions) -> None:
    """Raise InvalidArgument, before anything is written, if the options do not suit the directory."""
    if Layout(host.root).exists():
        raise invalid("dir", f"{host.root} contains a local cluster of `tenfold up`; choose another directory")
    if not options.init and options.new_cluster != NewCluster():
        names = "--expect, --shards, --replicas, --protocols, --repair-after, --election-timeout and --no-auth"
        raise invalid("init", f"is needed for {names}")
    if host.exists():
        return
    if stray := next(host.root.glob(f"*/{NODE_FILE}"), None):
        problem = f"{stray.parent} has lost its folder `trust`, or the file `secrets` in it"
        raise invalid("dir", f"{problem}; restore that, or delete the directory and use --join")
    if not options.init and not options.join:
        raise invalid("dir", f"{host.root} contains no node; use --init on the first host and --join on the others")
    if not options.join:
        options.chosen_token_secret()  # Raises if the token cannot be used for a new cluster.
    elif options.token is None:
        raise missing_token()


def _lock(host: HostDirectory) -> None:
    """Lock the directory for as long as this process and its node run. Raises ALREADY_EXISTS if it is locked."""
    descriptor = host.try_lock()
    if descriptor is None:
        raise TenfoldError(Code.ALREADY_EXISTS, f"a node is already running in {host.root}, or a recovery is")
    os.set_inheritable(descriptor, True)  # The descriptor, and so the lock, must survive the exec of the node.


async def _prepare(host: HostDirectory, options: ServeOptions) -> Path:
    """Write an up-to-date node.json, waiting for other hosts if necessary. Return the node's directory.

    A directory without a cluster first tries to join one, if --join is given. If it still has no node afterwards, a new
    cluster is created. That repeats if a running cluster appears while the new one waits for its founders.
    """
    async with _answering_probes(options):
        config = None
        while config is None:
            if options.join and may_join(host):
                await Enrollment(host, options).run()
            if not host.exists():
                create_cluster(host, options)
            directory = host.node_directory
            TrustFiles(directory).read_authority()  # A damaged certificate would look like that of another cluster.
            _check_same_node(directory, options)
            config = await _load_or_build_config(directory, options)
    # Delete the id under which this host enrolled. If it ever loses the node's directory, it must count as a new host.
    host.enrollment_path.unlink(missing_ok=True)
    make_directory(directory)  # It exists, so this only makes that deletion durable.
    replace_file(directory / NODE_FILE, msgspec.json.encode(options.apply(config)))
    report(f"starting {config.node} at {options.advertise}")
    return directory


async def _load_or_build_config(directory: Path, options: ServeOptions) -> NodeConfig | None:
    """Return the configuration of the node in `directory`, or None if it should join a cluster that has appeared.

    An existing node.json is checked against the options. Without one, the first host waits until the other founders
    have enrolled. Raises InvalidArgument if the options conflict with the file, or if it has been lost.
    """
    path = directory / NODE_FILE
    if path.exists():
        config = read_config(path.read_bytes(), path)
        check_founding_settings(config, path)
        _check_settings_unchanged(config, options.new_cluster)
        if options.new_cluster.no_auth and TrustFiles(directory).read_secrets().secret:
            raise invalid("no_auth", "applies only to a new cluster, and this one was created with a secret; omit it")
        _check_still_reachable(config.address, options)
        if (directory / "incarnation").exists():
            await check_not_running_elsewhere(directory, config)
            await _check_not_replaced(directory, config, options)
        return config
    founding = read_founding(TrustFiles(directory))
    # Only the first host can rebuild node.json, and only before its first start, which writes `incarnation`.
    if founding is None or (directory / "incarnation").exists():
        raise invalid("dir", f"{path} is missing; delete {directory} and use --join")
    return await gather_founders(directory, founding, options)


def _check_same_node(directory: Path, options: ServeOptions) -> None:
    """Raise InvalidArgument if the options name another node or cluster than the one in the directory.

    Only a token that has the hash of the CA names a cluster. Any other token passes unchecked.
    """
    was_renamed = options.rename_if_removed and is_later_generation(directory.name, options.name)
    if options.name and options.name != directory.name and not was_renamed:
        raise invalid("name", f"{directory.parent} belongs to the node {directory.name}, which cannot be renamed")
    ca_hash = options.token.ca_hash if options.token is not None else ""
    files = TrustFiles(directory)
    # A recovered host restarts with its old command line.
    if ca_hash and ca_hash not in (files.token().ca_hash, *predecessor_hashes(files.ca_path.read_bytes())):
        advice = "to join that cluster, as after a recovery, use an empty directory"
        raise invalid("token", f"belongs to another cluster than the node in {directory.parent}; {advice}")


async def _check_not_replaced(directory: Path, config: NodeConfig, options: ServeOptions) -> None:
    """Raise ConditionFailed if a recovery has replaced the node's cluster, before old hosts can form a majority."""
    addresses = {*options.join, *config.known_addresses} - {options.advertise}
    authority = TrustFiles(directory).read_authority()
    if problem := await find_successor(config.node, authority, addresses, SUCCESSOR_TIMEOUT_S):
        raise TenfoldError(Code.CONDITION_FAILED, problem)


def _check_still_reachable(advertised_before: str, options: ServeOptions) -> None:
    """Raise InvalidArgument if a node that other hosts connect to would move to a loopback address.

    That happens when a user restarts it without --listen, whose default is loopback.
    """
    if is_loopback(split_address(advertised_before)[0]):
        return
    if is_loopback(split_address(options.advertise)[0]):
        raise invalid(
            "advertise",
            f"this node was at {advertised_before}, and other hosts cannot reach {options.advertise}; "
            "pass --listen and --advertise at every start",
        )


def _check_settings_unchanged(config: NodeConfig, requested: NewCluster) -> None:
    """Raise InvalidArgument if --shards, --replicas, --protocols or --repair-after differs from the stored setting.

    --expect is not compared.
    """
    if config.sharding is not None:
        check_sharding(requested.shards, requested.replicas, config.sharding)
    # `doors` is the key of the protocol settings in node.json, and `only` lists the enabled protocols.
    check_fixed_setting("protocols", requested.services, config.doors.only if config.doors is not None else None)
    check_fixed_setting("repair_after", requested.repair_after_s, config.repair_after_s)


@asynccontextmanager
async def _answering_probes(options: ServeOptions) -> AsyncIterator[None]:
    """Answer HTTP health probes during the block, to report that the host is alive but not ready.

    This does nothing unless the options set the metrics port.
    """
    if METRICS not in options.ports:
        yield
        return
    server = await asyncio.start_server(_answer_probe, split_address(options.listen)[0], options.ports[METRICS])
    try:
        yield
    finally:
        server.close()


async def _answer_probe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer an HTTP health probe: 200 for /livez, and 503 for anything else."""
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            request = await reader.readuntil(b"\r\n\r\n")
        status = b"200 OK" if request.startswith(b"GET /livez") else b"503 Service Unavailable"
        writer.write(b"HTTP/1.1 %b\r\nConnection: close\r\n\r\nwaiting for other hosts\n" % status)
    except OSError, EOFError, asyncio.LimitOverrunError:
        pass  # A probe that is broken or too slow gets no answer.
    finally:
        writer.close()


def _run_node(directory: Path) -> NoReturn:
    """Replace this process with the node, whose arguments and environment contain no token.

    The stop signals stay blocked until the node has a handler for them. Process 1 of a container must also reap the
    processes that Postgres orphans, so it stays behind as the node's parent.
    """
    arguments = node_command.command(directory, die_with_parent=False)
    environment = node_command.environment()
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    if os.getpid() == 1:
        arguments = [sys.executable, "-I", str(Path(__file__).with_name("reaper.py")), *arguments]
    os.execve(sys.executable, arguments, environment)
