"""Enrolls this host in a cluster, for `tenfold serve --join`.

To *enroll*, the host calls one of the cluster's nodes. The join token lets each side verify the other. The reply holds
the host's configuration, the cluster's certificate authority (CA) and its secrets, from which the node's directory is
created.

All hosts may share one command line with both --init and --join. One of them then *may create* the cluster
(`ServeOptions.may_create`), which it does only if it finds none to join. A cluster is *unstarted* while it waits for
its founders. The host gives such a cluster up, and no other, if a running one appears at the addresses of `--join`.
"""

import asyncio
import secrets
import shutil
from collections.abc import Sequence

import msgspec

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.local.durable_files import make_directory, replace_file
from tenfold.cluster.local.layout import MASTER_KEY_FILES
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.remote.cluster_choice import choose_cluster
from tenfold.cluster.security.certificates import KeyPair
from tenfold.cluster.security.host_directory import NODE_FILE, TRUST_DIRECTORY, HostDirectory, Secrets, TrustFiles
from tenfold.cluster.security.token import TOKEN_VARIABLE
from tenfold.cluster.types import PLACEMENT_NEWEST, node_name
from tenfold.cluster.wire.secure import TokenDial
from tenfold.node.config import NodeConfig
from tenfold.node.serve.founding import read_founding
from tenfold.node.serve.options import ServeOptions
from tenfold.node.serve.progress import report
from tenfold.proto.gen.trust_pb2 import EnrollReply, EnrollRequest

ATTEMPT_TIMEOUT_S = 10.0
PAUSE_S = 0.25
"""The pause after all addresses have been tried without success."""
SEARCH_S = 2.0
"""For how long a host that may create the cluster first tries the other hosts, in case the cluster exists."""
FINAL_CODES = (Code.INVALID_ARGUMENT, Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)
"""The errors with which a cluster refuses a host permanently."""
ENROLLMENT_ID_BYTES = 16
STAGING = ".enrolling"
"""The folder in which the node's directory is built before it is renamed into place."""
ABANDONED = ".abandoned"
"""The folder to which an unstarted cluster is moved, under its id."""
WATCH_PAUSE_S = 1.0


def missing_token() -> TenfoldError:
    return invalid("token", f"is needed to join; pass it, or use --token-file or {TOKEN_VARIABLE}")


def may_join(host: HostDirectory) -> bool:
    """Return whether the directory has no cluster, or an unstarted one whose node has never stored anything."""
    directory = host.find_node_directory()
    if directory is None:
        return True
    founding = read_founding(TrustFiles(directory))
    has_only_trust = [path.name for path in directory.iterdir()] == [TRUST_DIRECTORY]
    return founding is not None and not founding.is_complete and has_only_trust


async def wait_for_running_cluster(options: ServeOptions) -> None:
    """Return once a node that accepts the token runs at an address of `--join`.

    This asks for a shard map instead of enrolling, or two waiting hosts could each become a founder of the other.
    """
    if options.token is None:
        raise missing_token()
    token = options.token

    async def is_running(address: str) -> bool:
        nodes = NodeClient(TokenDial(token))  # Each address may have another CA.
        try:
            return await nodes.shard_map(address, ATTEMPT_TIMEOUT_S) is not None
        finally:
            await nodes.close()

    while not any(await asyncio.gather(*map(is_running, options.other_hosts))):
        await asyncio.sleep(WATCH_PAUSE_S)


class Enrollment:
    """The attempts of one host to join a cluster through the addresses of `--join`."""

    def __init__(self, host: HostDirectory, options: ServeOptions) -> None:
        if options.token is None:
            raise missing_token()
        self._host = host
        self._options = options
        self._dial = TokenDial(options.token)
        self._seeds: Sequence[str] = options.other_hosts
        self._problems: dict[str, str] = {}  # The last problem that was printed, by address.
        self._found_cluster = False
        self._is_token_accepted = False  # in the current pass over the addresses

    async def run(self) -> None:
        """Retry until the host is enrolled. Raises TenfoldError if the cluster refuses it permanently.

        The host that may create the cluster returns without having enrolled if no other host has one.
        """
        options = self._options
        if not self._seeds and not options.may_create:
            raise invalid("join", "names only this host's own address; use --init on the first host")
        # The random enrollment id is stored, so that the cluster recognises this host after a restart.
        if not self._host.enrollment_path.exists():
            replace_file(self._host.enrollment_path, secrets.token_hex(ENROLLMENT_ID_BYTES).encode())
        request = EnrollRequest(
            enrollment=self._host.enrollment_path.read_text(),
            node=options.name,
            address=options.advertise,
            zone=options.zone,
            placement=PLACEMENT_NEWEST,
            rename_if_removed=options.rename_if_removed,
            shards=options.new_cluster.shards or 0,
            replicas=options.new_cluster.replicas or 0,
        )
        loop = asyncio.get_running_loop()
        search_until = loop.time() + SEARCH_S
        while self._should_keep_trying(is_search_over=loop.time() >= search_until):
            if reply := await self._try_each_address(request):
                self._store(reply)
                return
            await asyncio.sleep(PAUSE_S)

    async def _try_each_address(self, request: EnrollRequest) -> EnrollReply | None:
        """Return the first reply, or None. A refusal of the token is raised only if no host accepts it."""
        self._dial = TokenDial(self._dial.token)  # The first host may come back with another CA.
        try:
            await choose_cluster(self._dial, self._seeds)
        except TenfoldError as error:
            self._found_cluster = True
            self._report("a single cluster", error.message)
            return None
        refusal = None
        self._is_token_accepted = False
        for address in self._seeds:
            try:
                if reply := await self._attempt(address, request):
                    return reply
            except TenfoldError as error:
                if error.code is not Code.UNAUTHENTICATED:
                    raise
                refusal = error
        if refusal is not None and not self._is_token_accepted:
            raise refusal
        return None

    def _should_keep_trying(self, *, is_search_over: bool) -> bool:
        """Return False once this host should create the cluster itself, because it has found none to join."""
        if self._found_cluster or not self._options.may_create:
            return True
        return bool(self._seeds) and not is_search_over

    async def _attempt(self, address: str, request: EnrollRequest, may_redirect: bool = True) -> EnrollReply | None:
        """Ask the node at `address`, and the metadata leader if it names one. Return None if a retry is needed.

        Raises TenfoldError for one of FINAL_CODES. Any other problem is printed, unless the previous attempt at this
        address had the same one.

        With `may_redirect` false, a leader that the node names is not asked. Any error reply that may be retried also
        records that a cluster exists, so that this host will not create one.
        """
        channel = self._dial(address)
        try:
            reply: EnrollReply = await channel.call("Trust", "Enroll", request, timeout_s=ATTEMPT_TIMEOUT_S)
            return reply
        except TenfoldError as error:
            if error.code in FINAL_CODES:
                raise
            self._found_cluster = self._is_token_accepted = True
            if may_redirect and (leader := str(error.details.get("leader", ""))):
                return await self._attempt(leader, request, may_redirect=False)
            problem = error.message
        except (ChannelBroken, TimeoutError) as error:
            problem = str(error).partition(";")[0] or "no answer"  # Only the first clause is printed.
        finally:
            await channel.close()
        self._report(address, problem)
        return None

    def _report(self, awaited: str, problem: str) -> None:
        if self._problems.get(awaited) != problem:
            self._problems[awaited] = problem
            report(f"waiting for {awaited}: {problem}")

    def _store(self, reply: EnrollReply) -> None:
        """Create the node's directory from the cluster's reply. It appears under its name only when it is complete.

        This also replaces the host's master keys, and moves an unstarted cluster aside.
        """
        config = self._options.apply(msgspec.json.decode(reply.config, type=NodeConfig))
        staging = self._host.root / STAGING
        shutil.rmtree(staging, ignore_errors=True)
        make_directory(staging, 0o700)
        staged = staging / node_name(config.node)
        self._abandon_unstarted_cluster()
        for name in MASTER_KEY_FILES:
            replace_file(self._host.root / name, reply.master_keys)
        cluster_secrets = msgspec.json.decode(reply.secrets, type=Secrets)
        TrustFiles(staged).create(KeyPair(reply.ca_certificate, reply.ca_key), cluster_secrets)
        replace_file(staged / NODE_FILE, msgspec.json.encode(config))
        node_directory = self._host.root / config.node
        # Remove any incomplete trust files, because a rename can replace only an empty directory.
        shutil.rmtree(node_directory / TRUST_DIRECTORY, ignore_errors=True)
        staged.rename(node_directory)
        make_directory(node_directory)  # It exists, so this only makes the new name durable.
        staging.rmdir()
        report(f"joined the cluster {config.cluster_id} as {config.node}")

    def _abandon_unstarted_cluster(self) -> None:
        """Move the cluster that this host has created itself, if any, to where it no longer counts as a node's."""
        unstarted = self._host.find_node_directory()
        if unstarted is None:
            return
        founding = read_founding(TrustFiles(unstarted))
        assert founding is not None and may_join(self._host), "a cluster that has started is never given up"
        aside = self._host.root / ABANDONED / founding.cluster_id
        make_directory(aside.parent, 0o700)
        make_directory(aside, 0o700)
        for name in MASTER_KEY_FILES:
            if (keys := self._host.root / name).exists():
                replace_file(aside / name, keys.read_bytes())
        unstarted.rename(aside / unstarted.name)
        report(f"gave up the cluster {founding.cluster_id}, which never started; its files are in {aside}")
