"""The `Trust` gRPC service of a running node: it enrolls hosts, and reads and rotates the secrets.

There are two secrets. A host *enrolls* in a cluster by presenting the *join token*, and gets the configuration for its
node in return. The other, called just the *secret*, is the password of all protocols. Rotated secrets reach all nodes
in encrypted form through the *shard map*, the cluster's replicated metadata, which only the *metadata leader* changes.

A node of `tenfold serve` has a `HostSecurity`. A node of a *local cluster*, which `tenfold up` runs on one host, has no
join token and serves only `read_secrets`.
"""

import asyncio
import secrets as random_secrets
from pathlib import Path

import msgspec
import structlog

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.local.durable_files import replace_file
from tenfold.cluster.periodic import wait_until_due
from tenfold.cluster.ports import Spawn
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.security.host_directory import NODE_FILE, Secrets
from tenfold.cluster.security.identity import Kind
from tenfold.cluster.security.token import Token, hash_certificate
from tenfold.node.app import Node
from tenfold.node.config import FORMAT as NODE_FORMAT
from tenfold.node.config import NodeConfig, Sharding, read_config
from tenfold.node.directories import cluster_directory
from tenfold.node.security.node_security import HostSecurity, NodeSecurity
from tenfold.node.security.rotated_secrets import new_rotated_secret
from tenfold.node.serve.founding import check_request, enrollment_reply, name_joining_host, read_founding
from tenfold.node.serve.options import check_sharding
from tenfold.node.serve.removal import find_removal, find_successor
from tenfold.node.transport.context import Context
from tenfold.proto.gen import meta_pb2
from tenfold.proto.gen.trust_pb2 import EnrollReply, EnrollRequest, ReadSecretsRequest, RotateRequest, SecretsReply

SECRET_BYTES = 16
MEMBERSHIP_CHECK_S = 2.0

log = structlog.get_logger("security")


def new_secret() -> str:
    return random_secrets.token_hex(SECRET_BYTES)


class TrustService:
    """The handlers of the node in `directory`. node/security/policy.py says who may call them."""

    def __init__(self, security: NodeSecurity, directory: Path) -> None:
        self._security = security
        self._directory = directory
        self._node: Node | None = None
        self._enrolling = asyncio.Lock()  # Two hosts must not be given the same name.

    def start(self, node: Node, spawn: Spawn) -> None:
        """Start answering for `node`, and use `spawn` to renew the certificate and follow rotations in the background.

        Following rotations applies only to a host of `tenfold serve`. Such a host also records in node.json that it has
        run, and stops once it no longer belongs to the cluster.
        """
        self._node = node
        if self._security.certificate is not None:
            spawn(self._security.certificate.renew_forever(), "renew the certificate")
        if isinstance(self._security, HostSecurity):
            self._record_first_run(node.config)
            spawn(self._follow_rotations(node, self._security), "follow rotations")
            spawn(_stop_when_dismissed(node, self._security), "check the membership")

    def _record_first_run(self, config: NodeConfig) -> None:
        """Set `born` in node.json, so that the node counts as having lost its disk if its log is ever missing."""
        if not config.born:
            path = self._directory / NODE_FILE
            stored = read_config(path.read_bytes(), path)
            replace_file(path, msgspec.json.encode(msgspec.structs.replace(stored, born=True)))

    def _require_host(self) -> tuple[Node, HostSecurity]:
        """Return the node and its security. Raises an error in a local cluster, or while the node is starting."""
        if not isinstance(self._security, HostSecurity):
            raise invalid("join", "this is a local cluster of `tenfold up`; start the first host with `serve --init`")
        if self._node is None:
            raise TenfoldError(Code.UNAVAILABLE, "the node is starting")
        return self._node, self._security

    # -- Enrolling -----------------------------------------------------------------------------------------------------

    async def enroll(self, request: EnrollRequest, _context: Context) -> EnrollReply:
        """Tell a founder its configuration, or make any other host a member and tell it where to join.

        A founder is one of the hosts with which the cluster started, and only the first host has the record of them.
        Any other host must ask the metadata leader, and gets NOT_LEADER from other nodes.
        """
        node, security = self._require_host()
        check_request(request, node.address)
        founding = read_founding(security.files)
        if founding is not None and (founder := founding.find(request.enrollment)) is not None:
            return enrollment_reply(founding.config_of(founder), security, cluster_directory())
        async with self._enrolling:
            shard_map = node.meta.leader_map()
            sharding = node.config.sharding or Sharding(len(shard_map.shards) - 1, shard_map.replication_factor)
            check_sharding(request.shards or None, request.replicas or None, sharding)
            name = _name_for(request, node, shard_map)
            if all(member.node != name for member in shard_map.members):
                member = meta_pb2.Member(node=name, address=request.address, zone=request.zone)
                await node.meta.propose(meta_pb2.MetaCommand(join=meta_pb2.JoinMember(member=member)))
        log.info("host enrolled", member=name, address=request.address)
        config = NodeConfig(
            format=NODE_FORMAT,
            cluster_id=node.config.cluster_id,
            node=name,
            address=request.address,
            join=[address for member, address in node.map.addresses().items() if member != name],
            doors=ProtocolSettings(only=security.settings.only),  # `doors` holds the protocol settings.
            repair_after_s=node.config.repair_after_s,
            stored_topology=node.config.stored_topology,
            created_with=sharding,
        )
        return enrollment_reply(config, security, cluster_directory())

    # -- Secrets -------------------------------------------------------------------------------------------------------

    async def read_secrets(self, _request: ReadSecretsRequest, context: Context) -> SecretsReply:
        """Return the secrets. The join token is left out for a caller that has logged in with only the secret.

        In a local cluster, a call by the owner first adopts the secret in node.json. That is how a rotation reaches a
        node.
        """
        security = self._security
        # Named credentials are not admitted to this method, so the only other callers are the owner and the nodes.
        is_owner_or_node = context.identity is not None and context.identity.kind is not Kind.SECRET
        if isinstance(security, HostSecurity):
            reply = _describe_secrets(security)
            if not is_owner_or_node:
                reply.token = ""
            return reply
        if is_owner_or_node:
            self._adopt_stored_secret()
        return SecretsReply(secret=security.settings.secret)

    def _adopt_stored_secret(self) -> None:
        """Switch a local cluster's node to the secret in its node.json. This never turns authentication on or off."""
        path = self._directory / NODE_FILE
        stored = read_config(path.read_bytes(), path).doors  # `doors` holds the protocol settings.
        if stored is not None and stored.secret and self._security.settings.secret:
            self._security.set_secret(stored.secret)

    async def rotate(self, request: RotateRequest, _context: Context) -> SecretsReply:
        """Replace the token, the secret or both. The rotation is committed once a majority has it.

        Nothing changes unless `request.version` is the current one, so a retry is safe. The reply has the current
        secrets. Only the metadata leader answers, and other nodes raise NOT_LEADER.
        """
        from tenfold.node.security.sealing import seal  # Imported late, since local clusters do not need it.

        node, security = self._require_host()
        _adopt_rotation(node.meta.leader_map(), security)
        old = security.secrets
        if request.secret and not old.secret:
            raise invalid("rotate_secret", "this cluster was created with --no-auth, so it has no secret")
        if request.version == old.version:
            authority, version = security.certificate.authority, old.version + 1
            rotated = Secrets(
                version=version,
                token_secret=new_rotated_secret(authority, version) if request.token else old.token_secret,
                secret=new_rotated_secret(authority, version) if request.secret else old.secret,
            )
            await node.meta.propose(meta_pb2.MetaCommand(set_secrets=seal(rotated, authority)))
            # Prefer the map of this node's metadata replica, which has applied the rotation, to the node's cached copy.
            _adopt_rotation(node.meta.map or node.map.current, security)
        return _describe_secrets(security)

    async def _follow_rotations(self, node: Node, security: HostSecurity) -> None:
        """Adopt newer secrets from the shard map whenever it changes, until cancelled."""
        while True:
            _adopt_rotation(node.map.current, security)
            await node.map.changed()


async def _stop_when_dismissed(node: Node, security: HostSecurity) -> None:
    """Stop this node once it has been removed, or its cluster replaced. A node that starts in that state fails."""
    is_restart = node.incarnation > 1
    if is_restart and (reason := await _find_dismissal(node, security)):
        node.fail(invalid("dir", reason))
        return
    while not node.stopping:
        await wait_until_due(MEMBERSHIP_CHECK_S)
        if reason := await _find_dismissal(node, security):
            log.critical("node stops", error=reason)
            node.begin_stop()


async def _find_dismissal(node: Node, security: HostSecurity) -> str:
    """Return why this node must stop, or "". A node that hears from all members makes no call."""
    config = node.config
    members = node.map.addresses()
    heard = {config.node, *node.peers.up()}
    addresses = {address for member, address in members.items() if member not in heard}
    if addresses or not members:  # The members may have moved.
        addresses |= config.known_addresses - set(members.values())
    elif config.node in members:
        return ""
    removal, successor = await asyncio.gather(
        find_removal(config.node, node.map.current, addresses, node.ports.dial),
        find_successor(config.node, security.certificate.authority, addresses),
    )
    return removal or successor


def _name_for(request: EnrollRequest, node: Node, shard_map: meta_pb2.ShardMap) -> str:
    """Return the name of an enrolling host. Raises OVERLOADED, which the host retries, while that node is running."""
    addresses = {member.node: node.map.latest_address(member).address for member in shard_map.members}
    name = name_joining_host(request, addresses, shard_map.removed)
    if name == node.config.node or name in node.peers.up():
        raise TenfoldError(Code.OVERLOADED, f"the member {name} is still running at {addresses[name]}")
    return name


def _adopt_rotation(shard_map: meta_pb2.ShardMap, security: HostSecurity) -> None:
    """Start to use the secrets in the map, if they are newer than this node's."""
    if shard_map.secrets.version <= security.secrets.version:
        return
    from tenfold.node.security.sealing import unseal  # Imported late, since local clusters do not need it.

    try:
        security.adopt(unseal(shard_map.secrets, security.certificate.authority))
    except OSError as error:  # The next start takes them from the map again.
        log.warning("rotated secrets not stored", error=str(error))
    log.info("secrets rotated", version=shard_map.secrets.version)


def _describe_secrets(security: HostSecurity) -> SecretsReply:
    """Return the current secrets, with the join token in its full form, which includes the hash of the CA."""
    secrets = security.secrets
    token = Token(secrets.token_secret, ca_hash=hash_certificate(security.certificate.authority.certificate))
    return SecretsReply(version=secrets.version, secret=secrets.secret, token=str(token))
