"""A node's configuration file, `node.json`, and its validation.

The command that creates the node, such as `tenfold up` or `tenfold serve`, writes the file. The node validates it
before it opens its storage. The *shard map* says which nodes hold the replicas of each shard, and its *epoch* is its
version. A *protocol* is a third-party one that the node serves, such as S3 or Redis.
"""

import re
from dataclasses import replace
from pathlib import Path

import msgspec

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT, Limits
from tenfold.cluster.local.founding_record import FoundingSettings, read_record
from tenfold.cluster.node_address import NodeAddress
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.ring.shard_map import first_map
from tenfold.cluster.security.addresses import is_loopback, split_address
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology
from tenfold.cluster.types import NODE_PATTERN, PLACEMENT_NEWEST, PLACEMENT_RING, Transport
from tenfold.proto.gen import meta_pb2

FORMAT = 1
"""The newest file format that this release can read."""

REPAIR_S_MAX = 7 * 86_400
"""The highest allowed `repair_after_s`: one week."""
CLUSTER_ID_BYTES = 16
ADDRESS_PATTERN = re.compile(r".+:[0-9]{1,5}")
CHANGED_SETTING_ADVICE = "this cannot change, so restore the setting; the data is untouched"

PEER_HELLO_TLS_MS = 4000
"""The time for connecting to another host, which takes up to five round trips: a TLS connection and the Hello."""
CERTIFICATE_LIFETIME_S = 30 * 86_400.0
CERTIFICATE_LIFETIME_S_MIN = 3.0
CERTIFICATE_LIFETIME_S_MAX = 10 * 365 * 86_400.0


class TlsConfig(msgspec.Struct, forbid_unknown_fields=True):
    """The settings of a node's certificate. The CA is in the folder `trust` beside node.json."""

    certificate_lifetime_s: float = CERTIFICATE_LIFETIME_S


class MemberConfig(msgspec.Struct, forbid_unknown_fields=True):
    """The name, address and zone of a node."""

    node: str
    address: str
    zone: str = ""


class Sharding(msgspec.Struct, forbid_unknown_fields=True):
    """The values of --shards and --replicas with which a cluster was created."""

    shards: int
    replicas: int


class NodeConfig(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of `node.json`.

    A founding node has `members`, `shards` and `replication_factor`. A node that is added later has `join` instead.
    The addresses of other nodes are only seeds: they are tried along with those in the shard map. The address that a
    peer announces in its Hello, the first message of a connection, overrides both.
    """

    format: int
    cluster_id: str
    node: str
    address: str
    shards: int = 0
    replication_factor: int = 0
    members: list[MemberConfig] = []
    """All founding nodes, including this one."""
    join: list[str] = []
    """The addresses of existing nodes, through which this node joins the cluster."""
    peers: list[MemberConfig] = []
    """The nodes that existed when this file was written."""
    zone: str = ""
    born: bool = False
    """Whether this node has run before. If so, an empty directory means a lost disk, and its replicas must not vote."""
    doors: ProtocolSettings | None = None
    """The settings of the protocols, under their stored name. None in a file from a release without protocols."""
    repair_after_s: float | None = None
    """How long a member may be down before its replicas are rebuilt elsewhere. Overrides `Limits.down_after_ms`."""
    defaults: int = 0
    """The version of the default settings, which goes into the cluster's first shard map (see `cluster/types.py`)."""
    transport: Transport = Transport.GRPC
    """How the nodes of a local cluster talk to each other."""
    tls: TlsConfig | None = None
    """Set by `tenfold serve`. Without it, all addresses must be loopback."""
    listen: str = ""
    """The address to bind, if it differs from `address`, which other nodes and clients connect to."""
    aliases: list[str] = []
    """Names and IP addresses by which clients reach the node, besides the advertised one."""
    ports: dict[str, int] = {}
    """The node's own ports by protocol, and that of `metrics`. The node does not start if one of them is taken."""
    preferred_ports: dict[str, int] = {}
    """The ports to try first for protocols that `ports` does not list. If one is taken, the node uses any free port."""
    stored_topology: Topology | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name="topology")
    """Unset for the defaults."""
    contacts: list[str] | msgspec.UnsetType = msgspec.UNSET
    """The addresses of `--join` at this start, through which members that have moved are found."""
    placement: int | msgspec.UnsetType = msgspec.UNSET
    """The version of the first shard map's rules. Unset for 0."""
    created_with: Sharding | msgspec.UnsetType = msgspec.UNSET
    """What a host of `tenfold serve` has learned when it joined. Unset on a founding node."""

    @property
    def sharding(self) -> Sharding | None:
        """What the cluster was created with, or None if this node has joined without learning it."""
        return (self.created_with or None) if self.join else Sharding(self.shards, self.replication_factor)

    @property
    def node_address(self) -> NodeAddress:
        return NodeAddress(self.address, self.cluster, self.node)

    @property
    def topology(self) -> Topology:
        """The round trips between zones, the first zone of the leaders and the election timeout. Equal on all nodes."""
        return self.stored_topology or DEFAULT_TOPOLOGY

    @property
    def host(self) -> str:
        """The advertised host, without brackets."""
        return split_address(self.address)[0]

    @property
    def listen_host(self) -> str:
        """The host to bind, without brackets."""
        return split_address(self.listen or self.address)[0]

    @property
    def cluster(self) -> bytes:
        """The cluster id as bytes."""
        return bytes.fromhex(self.cluster_id)

    @property
    def seeds(self) -> dict[str, str]:
        """The address of each node that this file names."""
        return {member.node: member.address for member in [*self.members, *self.peers]}

    @property
    def known_addresses(self) -> set[str]:
        """All addresses at which this file expects a member."""
        return {*self.join, *self.seeds.values(), *(self.contacts or ())}

    def first_map(self, nodes_max: int = DEFAULT.nodes_max) -> meta_pb2.ShardMap:
        """Return the shard map to start from: the cluster's first one, or an empty one at epoch 0 when joining."""
        if self.join:
            return meta_pb2.ShardMap(cluster_id=self.cluster)
        members = [(member.node, member.address, member.zone) for member in self.members]
        shard_map = first_map(
            self.cluster,
            members,
            self.shards,
            min(self.replication_factor, len(members)),
            nodes_max,
            placement=self.placement or PLACEMENT_RING,
            leader_zone=self.topology.leaders,
        )
        shard_map.replication_factor = self.replication_factor  # Missing replicas are added as nodes join.
        shard_map.defaults = self.defaults
        self.topology.store_in(shard_map)
        return shard_map

    def limits(self, limits: Limits) -> Limits:
        """Return `limits` with this file's overrides applied."""
        if self.doors is not None:
            limits = replace(limits, **self.doors.limits_of(self.node))
        if self.tls is not None:
            limits = replace(limits, peer_hello_ms=PEER_HELLO_TLS_MS)
        limits = self.topology.limits(limits)
        if self.repair_after_s is None:
            return limits
        return replace(limits, down_after_ms=round(self.repair_after_s * 1000))


def read_config(text: bytes, path: Path) -> NodeConfig:
    """Parse and validate a node.json. Raises TenfoldError(INVALID_ARGUMENT) with the file, the field and its limit."""
    try:
        config = msgspec.json.decode(text, type=NodeConfig)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise TenfoldError(Code.INVALID_ARGUMENT, f"{path}: {error}") from None
    problem = _find_problem(config)
    if problem:
        raise TenfoldError(Code.INVALID_ARGUMENT, f"{path}: {problem}")
    return config


def check_founding_settings(config: NodeConfig, path: Path) -> None:
    """Raise InvalidArgument, naming the field, if the node.json at `path` differs from the node's own record."""
    original = read_record(path.parent)
    if original is not None and (change := FoundingSettings.of(config).describe_change(original)):
        raise TenfoldError(Code.INVALID_ARGUMENT, f"{path}: {change}; {CHANGED_SETTING_ADVICE}")


def _find_problem(config: NodeConfig) -> str:
    """Describe the first invalid field, or return "" if there is none."""
    if config.format > FORMAT:
        return f"format: {config.format} is newer than this program's {FORMAT}"
    if not _has_valid_cluster_id(config):
        return f"cluster_id: must be {CLUSTER_ID_BYTES} bytes in hexadecimal"
    try:
        config.topology.check()
    except TenfoldError as error:
        return error.message
    suspect_after_s = config.topology.limits(DEFAULT).suspect_after_ms / 1000
    repair_after_s = config.repair_after_s
    if repair_after_s is not None and not suspect_after_s < repair_after_s <= REPAIR_S_MAX:
        return f"repair_after_s: {repair_after_s:g}, must be above {suspect_after_s:g} and at most {REPAIR_S_MAX}"
    if not NODE_PATTERN.fullmatch(config.node):
        return f"node: {config.node!r} must match {NODE_PATTERN.pattern}"
    problem = _find_joining_problem(config) if config.join else _find_founding_problem(config)
    return problem or _find_address_problem(config) or _find_tls_problem(config)


def _find_address_problem(config: NodeConfig) -> str:
    """Describe the first address that is invalid, or is not loopback without TLS. Return "" if there is none."""
    addresses = [("address", config.address), ("listen", config.listen or config.address)]
    addresses += [("join", address) for address in config.join]
    addresses += [("members", member.address) for member in config.members]
    addresses += [("peers", member.address) for member in config.peers]
    for field, address in addresses:
        try:
            host, _ = split_address(address)
        except ValueError as error:
            return f"{field}: {error}"
        if config.tls is None and not is_loopback(host):
            return f"{field}: {address} is not a loopback address, so it needs TLS and a token; use `tenfold serve`"
    return ""


def _find_tls_problem(config: NodeConfig) -> str:
    """Describe a `listen` without TLS or an invalid certificate lifetime, or return "" if there is neither."""
    if config.tls is None:
        return "listen: needs TLS; use `tenfold serve`" if config.listen else ""
    lifetime_s = config.tls.certificate_lifetime_s
    if not CERTIFICATE_LIFETIME_S_MIN <= lifetime_s <= CERTIFICATE_LIFETIME_S_MAX:
        return (
            f"certificate_lifetime_s: {lifetime_s:g}, "
            f"must be {CERTIFICATE_LIFETIME_S_MIN:g} to {CERTIFICATE_LIFETIME_S_MAX:.0f}"
        )
    return ""


def _has_valid_cluster_id(config: NodeConfig) -> bool:
    try:
        return len(config.cluster) == CLUSTER_ID_BYTES
    except ValueError:
        return False


def _find_joining_problem(config: NodeConfig) -> str:
    """Describe the first invalid field of a node that joins a cluster, or return "" if there is none."""
    if config.members or config.shards or config.replication_factor:
        return "join: a node that joins learns members, shards and replication_factor from the cluster"
    for address in config.join:
        if not ADDRESS_PATTERN.fullmatch(address):
            return f"join: {address!r} is not host:port"
    return ""


def _find_founding_problem(config: NodeConfig) -> str:
    """Describe the first invalid field of a founding node, or return "" if there is none."""
    names = [member.node for member in config.members]
    for name in names:
        if not NODE_PATTERN.fullmatch(name):
            return f"members: {name!r} must match {NODE_PATTERN.pattern}"
    if len(set(names)) != len(names):
        return "members: a node is named twice"
    if config.node not in names:
        return f"node: {config.node!r} is not among the members"
    if not 1 <= len(names) <= DEFAULT.nodes_max:
        return f"members: {len(names)}, must be 1 to {DEFAULT.nodes_max}"
    if not 1 <= config.shards <= DEFAULT.shards_max:
        return f"shards: {config.shards}, must be 1 to {DEFAULT.shards_max}"
    if config.placement and not PLACEMENT_RING <= config.placement <= PLACEMENT_NEWEST:
        return f"placement: {config.placement}, must be {PLACEMENT_RING} to {PLACEMENT_NEWEST}"
    # A cluster on several hosts may start with fewer nodes than replicas, and adds replicas as hosts join.
    may_grow = config.tls is not None and len(names) < config.replication_factor <= DEFAULT.nodes_max
    if not 1 <= config.replication_factor <= len(names) and not may_grow:
        return f"replication_factor: {config.replication_factor}, must be 1 to {len(names)}, the number of nodes"
    return ""
