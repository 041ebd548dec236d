"""Validates the options of `tenfold serve`, and merges them into node.json, the node's configuration file.

A *founder* is one of the hosts with which a cluster starts. The *token* is the join token. Its full form has a
`ca_hash`, the hash of a cluster's CA certificate, and therefore names an existing cluster.
"""

import codecs
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from tenfold.cluster.errors import invalid
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.cluster_file import check_repair_after, check_settings
from tenfold.cluster.port_options import parse_port_assignments, require_distinct
from tenfold.cluster.protocols import PROTOCOLS, USER
from tenfold.cluster.security.addresses import PORT_MAX, check_host, is_loopback, is_wildcard, split_address
from tenfold.cluster.security.token import TOKEN_VARIABLE, Token
from tenfold.cluster.topology import ELECTION_TIMEOUT_MS, Topology
from tenfold.cluster.types import NODE_PATTERN
from tenfold.node.config import CERTIFICATE_LIFETIME_S_MAX, CERTIFICATE_LIFETIME_S_MIN, NodeConfig, Sharding, TlsConfig
from tenfold.node.transport.peer_streams import PEER_PORT

METRICS = "metrics"
"""The name of the metrics port among the ports of the protocols. `PEER_PORT` names the port for other nodes."""
USUAL_PORTS = {
    **{name: spec.port for name, spec in PROTOCOLS.items() if spec.port},
    METRICS: 7490,
    PEER_PORT: 7491,
}
"""The ports that a node tries first if it listens on all interfaces, as it does in a container."""
DEFAULT_SHARDS = 12
DEFAULT_REPLICAS = 3
CHOSEN_TOKEN_CHARACTERS_MIN = 16
TOKEN_FILE_BYTES_MAX = 4096


@dataclass(frozen=True, slots=True)
class NewCluster:
    """The options that count only when the first host creates the cluster. None means the default."""

    expect: int | None = None
    """The number of hosts with which the cluster starts."""
    shards: int | None = None
    replicas: int | None = None
    services: list[str] | None = None
    """The protocols to serve."""
    repair_after_s: float | None = None
    election_timeout_ms: int | None = None
    no_auth: bool = False

    @property
    def topology(self) -> Topology:
        """Real hosts have real distances, so this holds only the election timeout."""
        return Topology(election_timeout_ms=self.election_timeout_ms or ELECTION_TIMEOUT_MS)

    def check(self) -> None:
        """Raise InvalidArgument for the first value that is out of range."""
        if self.expect is not None and not 1 <= self.expect <= DEFAULT.nodes_max:
            raise invalid("expect", f"{self.expect} is not in 1..{DEFAULT.nodes_max}")
        replicas = DEFAULT_REPLICAS if self.replicas is None else self.replicas
        # More hosts may join later, so the replicas are checked against the largest possible cluster.
        check_settings(DEFAULT.nodes_max, replicas, DEFAULT_SHARDS if self.shards is None else self.shards, zones=[])
        check_repair_after(self.repair_after_s, self.topology)


@dataclass(frozen=True, slots=True)
class ServeOptions:
    """The command-line options of one host."""

    listen: str
    advertise: str
    init: bool = False
    join: Sequence[str] = ()
    token: Token | None = None
    name: str = ""
    rename_if_removed: bool = False
    zone: str = ""
    aliases: list[str] = field(default_factory=list)
    ports: dict[str, int] = field(default_factory=dict)
    tls: TlsConfig = field(default_factory=TlsConfig)
    new_cluster: NewCluster = NewCluster()

    @property
    def other_hosts(self) -> list[str]:
        """The addresses of --join, without this host's own."""
        return [address for address in self.join if address != self.advertise]

    @property
    def may_create(self) -> bool:
        """Whether this host creates the cluster if it finds none. All hosts can thus share one command line.

        With --init and --join, that is only the host that is listed first, and only if its token names no existing
        cluster.
        """
        if not self.init:
            return False
        if not self.join:
            return True
        is_listed_first = self.join[0] == self.advertise
        token_names_cluster = self.token is not None and bool(self.token.ca_hash)
        return is_listed_first and not token_names_cluster

    def check(self) -> None:
        """Raise InvalidArgument, naming the option, for the first one that is invalid."""
        listen_host = _host_of("listen", self.listen)
        advertised_host = _host_of("advertise", self.advertise)
        if is_wildcard(advertised_host):
            raise invalid(
                "advertise", f"is needed with --listen {self.listen}: give the host:port that others can reach"
            )
        for address in self.join:
            _host_of("join", address)
        for option, name in (("name", self.name), ("zone", self.zone)):
            if name and not NODE_PATTERN.fullmatch(name):
                raise invalid(option, f"{name!r} must match {NODE_PATTERN.pattern}")
        if self.rename_if_removed and not self.name:
            raise invalid("rename_if_removed", "needs --name; a host without one gets an unused name anyway")
        if self.new_cluster.no_auth and not (is_loopback(listen_host) and is_loopback(advertised_host)):
            raise invalid(
                "no_auth", "is allowed only on loopback addresses; other hosts could read and change all data"
            )
        self.new_cluster.check()
        self._check_tls()

    def _check_tls(self) -> None:
        """Raise InvalidArgument for an invalid alias or certificate lifetime."""
        for host in self.aliases:
            try:
                check_host(host)
            except ValueError as error:
                raise invalid("alias", str(error)) from None
        lifetime_s = self.tls.certificate_lifetime_s
        if not CERTIFICATE_LIFETIME_S_MIN <= lifetime_s <= CERTIFICATE_LIFETIME_S_MAX:
            raise invalid(
                "certificate_lifetime", f"{lifetime_s:g} s, must be {CERTIFICATE_LIFETIME_S_MIN:g} s to 10 years"
            )

    def apply(self, config: NodeConfig) -> NodeConfig:
        """Return a copy of `config` with this host's own settings. They may differ from one start to the next.

        Raises InvalidArgument if this host was given another election timeout than the cluster has.
        """
        timeout_ms = config.topology.election_timeout_ms
        if self.new_cluster.election_timeout_ms not in (None, timeout_ms):
            raise invalid("election_timeout", f"was fixed when the cluster was created, as {timeout_ms}ms; omit it")
        # A founder's `join` must stay empty, because that is what distinguishes it from a node that joined later.
        join = list(dict.fromkeys([*config.join, *self.join])) if config.join else []  # Without duplicates.
        return msgspec.structs.replace(
            config,
            address=self.advertise,
            listen=self.listen,
            zone=self.zone,
            tls=self.tls,
            aliases=self.aliases,
            ports=self.ports,
            preferred_ports=self._preferred_ports(),
            join=join,
            contacts=list(self.join) or msgspec.UNSET,
        )

    def _preferred_ports(self) -> dict[str, int]:
        """Return each protocol's usual port, unless an option has given it to something else.

        The result is empty unless the node listens on all interfaces.
        """
        host, node_port = split_address(self.listen)
        if not is_wildcard(host):
            return {}
        reserved = {node_port, *self.ports.values()}
        return {name: port for name, port in USUAL_PORTS.items() if port not in reserved}

    def chosen_token_secret(self) -> str:
        """Return the secret of the token that the user chose for a new cluster, or "" if there is none.

        Raises InvalidArgument if the token belongs to an existing cluster, is too short or contains a colon.
        """
        if self.token is None:
            return ""
        if self.token.ca_hash:
            raise invalid(
                "token",
                "belongs to an existing cluster, so --init would start a second one; "
                f"use --join, or unset {TOKEN_VARIABLE}",
            )
        if self.token.name != USER or len(self.token.secret) < CHOSEN_TOKEN_CHARACTERS_MIN:
            raise invalid(
                "token",
                f"must be at least {CHOSEN_TOKEN_CHARACTERS_MIN} random characters without a colon; "
                "`openssl rand -hex 16` makes one",
            )
        return self.token.secret


def _host_of(option: str, address: str) -> str:
    """Return the host of HOST:PORT. Raises InvalidArgument, naming `option`, if it is malformed or has port 0."""
    try:
        host, port = split_address(address)
    except ValueError as error:
        raise invalid(option, str(error)) from None
    if not port:
        raise invalid(option, f"{address!r} needs a port from 1 to {PORT_MAX}")
    return host


def parse_ports(assignments: Sequence[str], metrics_port: int | None) -> dict[str, int]:
    """Parse the values of `--port`, such as `redis=6379`, and add the metrics port."""
    ports = parse_port_assignments(assignments, [*PROTOCOLS, PEER_PORT])
    if metrics_port is not None:
        ports[METRICS] = metrics_port
    require_distinct(ports)
    return ports


def read_token(option: str | None, path: Path | None) -> Token | None:
    """Return the token from `--token`, `--token-file` or the environment, or None if there is none."""
    if option is not None and path is not None:
        raise invalid("token_file", "cannot be combined with --token")
    if path is not None:
        return Token.parse(_read_token_file(path))
    if option is not None:
        return Token.parse(option)
    return Token.parse(os.environ[TOKEN_VARIABLE]) if os.environ.get(TOKEN_VARIABLE) else None


def _read_token_file(path: Path) -> str:
    """Return the text of a file in UTF-8, or in UTF-16 as PowerShell's `>` writes it."""
    try:
        with path.open("rb") as file:
            content = file.read(TOKEN_FILE_BYTES_MAX)
    except OSError as error:
        raise invalid("token_file", f"{path}: {error.strerror}") from None
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf16 else "utf-8-sig", errors="replace")


def check_fixed_setting(option: str, requested: object, stored: object, advice: str = "") -> None:
    """Raise InvalidArgument if an option of `NewCluster` was passed, and differs from the cluster's setting."""
    if requested is not None and requested != stored:
        raise invalid(option, f"was fixed when the cluster was created, as {stored or 'the default'}{advice}")


def check_sharding(shards: int | None, replicas: int | None, created_with: Sharding) -> None:
    """Raise InvalidArgument if --shards or --replicas was passed, and the cluster was created with another value.

    `tenfold replicas` does not change what is accepted, so that all hosts can keep their command line.
    """
    check_fixed_setting("shards", shards, created_with.shards)
    check_fixed_setting("replicas", replicas, created_with.replicas, "; omit it, and run `tenfold replicas`")
