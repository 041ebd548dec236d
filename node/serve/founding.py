"""The first host's record of the hosts with which a cluster starts, and the answer that an enrolled host gets.

These hosts are the *founders*. A host *enrolls* by presenting the join token along with its *enrollment id*, a random
id that it keeps in its directory. All founders must derive the same first shard map, which assigns replicas to nodes,
so none starts before the list is complete and on disk.

Invariant: only the directory that enrolled as a founder is treated as one. A host that comes back with an empty
directory has another enrollment id. It may have voted, so it joins like a node that lost its disk.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

import msgspec

from tenfold.cluster.errors import invalid
from tenfold.cluster.local.durable_files import replace_file
from tenfold.cluster.local.layout import MASTER_KEYS
from tenfold.cluster.membership.generations import is_later_generation, next_generation
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.security.addresses import is_loopback, is_wildcard, split_address
from tenfold.cluster.security.host_directory import TrustFiles
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology
from tenfold.cluster.types import DEFAULTS_NEWEST, NODE_PATTERN, PLACEMENT_RING
from tenfold.node.config import FORMAT as NODE_FORMAT
from tenfold.node.config import MemberConfig, NodeConfig
from tenfold.node.security.node_security import HostSecurity
from tenfold.proto.gen.trust_pb2 import EnrollReply, EnrollRequest

FORMAT = 1
"""The version of the format of the file trust/founding."""
ENROLLMENT_PATTERN = re.compile(r"[0-9a-f]{32}")


class Founder(msgspec.Struct):
    """A host of the first shard map."""

    node: str
    address: str
    zone: str
    enrollment: str
    """The random id that the host keeps in its directory while it enrolls. It is empty for the first host."""
    placement: int = PLACEMENT_RING
    """The newest version of the first shard map's rules that the host knew when it enrolled."""


class Founding(msgspec.Struct):
    """The contents of trust/founding. The first founder is the host that has the file."""

    cluster_id: str
    expect: int
    """The number of founders with which the cluster starts."""
    shards: int
    replication_factor: int
    services: list[str] | None
    """The protocols to serve, or None for all."""
    repair_after_s: float | None
    """How long a node may be down before its replicas are rebuilt, or None for the default."""
    founders: list[Founder]
    defaults: int = DEFAULTS_NEWEST
    """The version of the default settings. A cluster keeps those of the release that created it."""
    format: int = FORMAT
    topology: Topology = DEFAULT_TOPOLOGY

    @property
    def first_host(self) -> Founder:
        """The founder that created the cluster and has this record."""
        return self.founders[0]

    @property
    def is_complete(self) -> bool:
        return len(self.founders) >= self.expect

    def find(self, enrollment: str) -> Founder | None:
        """Return the founder with this enrollment id, or None."""
        return next((founder for founder in self.founders if founder.enrollment == enrollment), None)

    def add(self, request: EnrollRequest) -> None:
        """Add a host to an incomplete list. It replaces an earlier entry of the same directory, name or address.

        A host that asks for no name keeps the one from its earlier enrollment, or gets the next free one. Raises
        InvalidArgument if it has the name or the address of the first host.
        """
        assert not self.is_complete
        first, *others = self.founders
        if first.node == request.node or first.address == request.address:
            raise invalid("advertise", f"the first host, {first.node}, has the same name or address")
        others = [
            founder
            for founder in others
            if founder.enrollment != request.enrollment
            and founder.node != request.node
            and founder.address != request.address
        ]
        if request.node:
            node = request.node
        elif earlier := self.find(request.enrollment):
            node = earlier.node
        else:
            node = choose_name(entry.node for entry in (first, *others))
        founder = Founder(node, request.address, request.zone, request.enrollment, request.placement)
        self.founders = [first, *others, founder]

    def config_of(self, founder: Founder) -> NodeConfig:
        """Return the cluster-wide part of a founder's node.json, with rules of placement that all founders know."""
        return NodeConfig(
            format=NODE_FORMAT,
            cluster_id=self.cluster_id,
            node=founder.node,
            address=founder.address,
            shards=self.shards,
            replication_factor=self.replication_factor,
            members=[MemberConfig(entry.node, entry.address, entry.zone) for entry in self.founders],
            doors=ProtocolSettings(only=self.services),  # `doors` is the key of the protocol settings in node.json.
            repair_after_s=self.repair_after_s,
            defaults=self.defaults,
            stored_topology=self.topology.or_unset(),
            placement=min(entry.placement for entry in self.founders) or msgspec.UNSET,
        )


def read_founding(files: TrustFiles) -> Founding | None:
    """Return the founding record, or None on any host but the first. Raises InvalidArgument if it is malformed."""
    try:
        return msgspec.json.decode(files.founding_path.read_bytes(), type=Founding)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise invalid("dir", f"{files.founding_path}: {error}") from None


def write_founding(files: TrustFiles, founding: Founding) -> None:
    replace_file(files.founding_path, msgspec.json.encode(founding))


def choose_name(used_names: Iterable[str]) -> str:
    """Return the first of n1, n2, ... that is not in use."""
    names = set(used_names)
    number = 1
    while f"n{number}" in names:
        number += 1
    return f"n{number}"


def name_joining_host(request: EnrollRequest, addresses: Mapping[str, str], removed: Collection[str]) -> str:
    """Return the name of a host that joins a running cluster, whose members have `addresses`.

    The host gets the name that it asks for. Without one, it takes over the name of the member at its address, if there
    is such a member, and otherwise gets a new name. With `rename_if_removed`, the same holds for the later generations
    of a removed name.

    Raises InvalidArgument if the name belongs to a removed node, or the address to a member with another name.
    """
    member_at_address = next((name for name, address in addresses.items() if address == request.address), "")
    used_names = {*addresses, *removed}
    if not request.node:
        return member_at_address or choose_name(used_names)
    if request.rename_if_removed and is_later_generation(member_at_address, request.node):
        return member_at_address
    if request.node in removed and not request.rename_if_removed:
        problem = f"{request.node} was removed from the cluster, and a name is not used again"
        raise invalid("name", f"{problem}; choose another, or pass --rename-if-removed")
    if member_at_address and request.node != member_at_address:
        raise invalid("advertise", f"{request.address} is the address of the member {member_at_address}")
    return next_generation(request.node, used_names) if request.node in removed else request.node


def check_request(request: EnrollRequest, own_address: str) -> None:
    """Raise InvalidArgument unless the fields are valid, and the cluster and the host could reach each other.

    `own_address` is that of the node that answers. Either both addresses or neither must be on loopback.
    """
    if not ENROLLMENT_PATTERN.fullmatch(request.enrollment):
        raise invalid("enrollment", "must be 16 bytes in hexadecimal")
    for field, name in (("name", request.node), ("zone", request.zone)):
        if name and not NODE_PATTERN.fullmatch(name):
            raise invalid(field, f"{name!r} must match {NODE_PATTERN.pattern}")
    try:
        host, port = split_address(request.address)
    except ValueError as error:
        raise invalid("advertise", str(error)) from None
    if is_wildcard(host) or not port:
        raise invalid("advertise", f"other hosts cannot connect to {request.address}")
    if is_loopback(host) != is_loopback(split_address(own_address)[0]):
        raise invalid(
            "advertise", f"of {request.address} and the cluster's {own_address}, only one is a loopback address"
        )


def enrollment_reply(config: NodeConfig, security: HostSecurity, host_directory: Path) -> EnrollReply:
    """Return what an enrolled host needs to start.

    That is `config`, the certificate authority with its private key, the secrets, and the master keys for encrypted
    objects. `security` and `host_directory` belong to the node that answers.
    """
    from tenfold.cluster.local.master_keys import MasterKeys  # slow to import

    MasterKeys(host_directory / MASTER_KEYS).sync_copies()
    authority = security.certificate.authority
    return EnrollReply(
        config=msgspec.json.encode(config),
        ca_certificate=authority.certificate,
        ca_key=authority.key,
        secrets=msgspec.json.encode(security.secrets),
        master_keys=(host_directory / MASTER_KEYS).read_bytes(),
    )
