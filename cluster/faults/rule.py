"""A fault rule: what goes wrong, where, and for how long. A rule is validated when it is created.

An *endpoint fault* affects single requests of one protocol. The other faults affect a node's network, disk or clock.
"""

import random
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from enum import StrEnum

from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.behaviours import Behaviour
from tenfold.cluster.faults.durations import format_seconds
from tenfold.cluster.faults.kinds import ENDPOINT_KINDS, Direction, Kind
from tenfold.cluster.faults.parameters import Nodes, split_nodes
from tenfold.cluster.faults.targets import PROTOCOL_ALIASES, TARGETS, check_target, select_behaviours
from tenfold.cluster.formats.sizes import format_bytes
from tenfold.proto.gen import fault_pb2

DEFAULT_DURATION_S = 300.0
DURATION_MAX_S = 86_400.0
DELAY_MAX_S = 3600.0
BLOCKING_S_MAX = 120.0
SKEW_MAX_S = 3650 * 86_400.0
CLOCK_RATE_MIN = 0.1
CLOCK_RATE_MAX = 10.0
BYTES_PER_S_MIN = 2**10
BYTES_PER_S_MAX = 2**40
PERCENT_MIN = 0.001
PERCENT_MAX = 99
INTEGER_MAX = 2**63 - 1
TEXT_LENGTH_MAX = 1024
POSITIONS_MAX = 1000
ID_PATTERN = re.compile(r"[A-Za-z0-9_.-]{0,64}")
SELECTING_FIELDS = ("op", "rate", "first", "skip", "positions", "writes_only", "nodes")


@dataclass(frozen=True, slots=True)
class Rule:
    """One fault. Creating it raises InvalidArgument for a field that is out of range or that the kind does not use."""

    kind: Kind
    nodes: tuple[str, ...] = ()
    """The affected nodes. For an endpoint fault, empty means all."""
    peers: tuple[str, ...] = ()
    """The other side of a fault of the network. Empty means every node that is not in `nodes`."""
    direction: Direction = Direction.BOTH
    protocol: str = ""
    op: str = ""
    """The operation's name, in any letter case. Empty means every operation."""
    resource: str = ""
    """The queue, bucket, table, topic, key or index. `*` matches any text. Empty means every resource."""
    amount_s: float = 0.0
    """The delay, the staleness, or the skew of a clock. Only a skew may be negative."""
    jitter_s: float = 0.0
    """Each delay differs from `amount_s` by a random time of up to this much."""
    clock_rate: float = 1.0
    """How fast the clock runs, where 1 is real time."""
    rate: float = 1.0
    """The probability that a matching request gets the fault."""
    first: int | None = None
    """The most requests that get the fault, over the whole cluster."""
    skip: int = 0
    """How many matching requests are left alone before the fault begins, over the whole cluster."""
    seed: int | None = None
    """With a seed, `rate` chooses the same positions among the matching requests in every run."""
    writes_only: bool = False
    duration_s: float = DEFAULT_DURATION_S
    """The rule expires this long after it was added."""
    id: str = ""
    """The controller assigns a new id to a rule that has none."""
    positions: tuple[int, ...] = ()
    """Exactly which matching requests get the fault, counted from 1 for each operation, over the whole cluster.

    Without `op`, only operations on data are counted, and not those that manage resources or sessions.
    """
    code: str = ""
    """The error to return, as the service names it. Empty means the protocol's usual one."""
    applied: bool = False
    """Whether the request takes effect before it fails."""
    mode: str = ""
    """Which form of the fault to inject, if it has several. Empty means the first that the operation has."""
    is_illegal: bool = False
    """Marks a fault that a gate offers only for stored plans, because the real service could not do it there."""
    blocking_s: float = 0.0
    """For this long after a slow-disk rule is added, a sync blocks the event loop. Removal cannot shorten that."""
    with_clients: bool = False
    """Whether a partition also applies to the clients that declare a zone, as if they were nodes of that zone."""
    bytes_per_s: int = 0
    """The bandwidth of each link, in each direction."""
    percent: float = 0.0
    """The percentage of packets that are lost."""

    @classmethod
    def from_arguments(cls, kind: Kind, target: Nodes, arguments: Mapping[str, object]) -> Rule:
        """Build a rule for a protocol or for nodes from the values of the kind's parameters, by their names."""
        parameters = {parameter.name: parameter for parameter in kind.spec.all_parameters}
        if unknown := sorted(arguments.keys() - parameters.keys()):
            raise invalid(unknown[0], f"is not an argument; choose from {', '.join(parameters)}")
        values = {parameters[name].field: parameters[name].parse(value) for name, value in arguments.items()}
        values |= {"protocol": target} if kind in ENDPOINT_KINDS else {"nodes": split_nodes(target)}
        return cls(kind, **values)

    def __post_init__(self) -> None:
        """Normalise the fields and validate them."""
        object.__setattr__(self, "kind", _parse_choice("kind", Kind, self.kind))
        object.__setattr__(self, "direction", _parse_choice("direction", Direction, self.direction))
        object.__setattr__(self, "nodes", _parse_names("nodes", self.nodes))
        object.__setattr__(self, "peers", _parse_names("peers", self.peers))
        object.__setattr__(self, "positions", tuple(self.positions))
        object.__setattr__(self, "protocol", PROTOCOL_ALIASES.get(str(self.protocol), self.protocol))
        self._check_unused_fields()
        self._check_times()
        self._check_link_quality()
        if not ID_PATTERN.fullmatch(self.id):
            raise invalid("id", f"{self.id!r} must be at most 64 letters, digits, dots, dashes and underscores")
        if not isinstance(self.with_clients, bool):
            raise invalid("with_clients", f"{self.with_clients!r}, must be true or false")
        if self.kind in ENDPOINT_KINDS:
            self._check_request_filter()
        elif not self.nodes:
            raise invalid("nodes", f"a {self.kind} fault needs a node, such as n1")
        if both_sides := [node for node in self.peers if node in self.nodes]:
            raise invalid("peers", f"{both_sides[0]} is on both sides of the {self.kind} fault")

    def _check_unused_fields(self) -> None:
        """Raise InvalidArgument if a field that this kind of fault does not use differs from its default."""
        used = ["kind", "id", "nodes", *(parameter.field for parameter in self.kind.spec.all_parameters)]
        if self.kind in ENDPOINT_KINDS:
            used += ["protocol", "positions", "is_illegal"]
        if self.kind is Kind.SLOW_DISK:
            used.append("blocking_s")
        for field in fields(self):
            if field.name not in used and getattr(self, field.name) != field.default:
                raise invalid(field.name, f"does not apply to a {self.kind} fault")

    def _check_times(self) -> None:
        """Raise InvalidArgument if the duration, delay, jitter, skew or clock rate is out of range or NaN.

        Errors use the names of the arguments of `Faults`.
        """
        if not 0 < self.duration_s <= DURATION_MAX_S:
            raise invalid("duration", f"{self.duration_s:g} s, must be above 0 and at most 24 hours")
        if not 0 <= self.blocking_s <= BLOCKING_S_MAX:
            raise invalid("blocking_s", f"{self.blocking_s:g} s, must be 0 to {BLOCKING_S_MAX:g} s")
        if self.kind is Kind.CLOCK:
            if not abs(self.amount_s) <= SKEW_MAX_S:  # Unlike `>`, this rejects NaN.
                raise invalid("skew", f"{self.amount_s:g} s, must be at most 3650 days in either direction")
            if not CLOCK_RATE_MIN <= self.clock_rate <= CLOCK_RATE_MAX:
                raise invalid("rate", f"{self.clock_rate:g}, must be {CLOCK_RATE_MIN:g} to {CLOCK_RATE_MAX:g}")
            if self.amount_s == 0 and self.clock_rate == 1:
                raise invalid("skew", "a clock fault needs a skew other than 0 or a rate other than 1")
        elif any(parameter.field == "amount_s" for parameter in self.kind.spec.parameters):
            if not 0 < self.amount_s <= DELAY_MAX_S:
                raise invalid("by", f"{self.amount_s:g} s, must be above 0 and at most one hour")
            if not 0 <= self.jitter_s <= self.amount_s:
                raise invalid("jitter", f"{self.jitter_s:g} s, must be 0 to the delay of {self.amount_s:g} s")

    def _check_link_quality(self) -> None:
        """Raise InvalidArgument if the limit of the bandwidth or the percentage of lost packets is out of range."""
        limit, percent = self.bytes_per_s, self.percent
        if self.kind is Kind.BANDWIDTH and not (type(limit) is int and BYTES_PER_S_MIN <= limit <= BYTES_PER_S_MAX):
            allowed = f"{format_bytes(BYTES_PER_S_MIN)} to {format_bytes(BYTES_PER_S_MAX)}"
            raise invalid("limit", f"{limit!r} bytes a second, must be {allowed}, as in 1MB")
        if self.kind is Kind.LOSS and not (type(percent) in (int, float) and PERCENT_MIN <= percent <= PERCENT_MAX):
            allowed = f"a number from {PERCENT_MIN} to {PERCENT_MAX}"
            raise invalid("percent", f"{percent!r}, must be {allowed}; to lose all packets, use partition")

    def _check_request_filter(self) -> None:
        """Raise InvalidArgument unless the fields that select an endpoint fault's requests are valid together."""
        for name, text in (("op", self.op), ("resource", self.resource), ("mode", self.mode), ("code", self.code)):
            if not isinstance(text, str) or len(text) > TEXT_LENGTH_MAX or not text.isprintable():
                raise invalid(name, f"must be printable text of at most {TEXT_LENGTH_MAX} characters")
        check_target(self.kind, self.protocol, self.op, self.resource, writes_only=self.writes_only)
        self._check_behaviour()
        if not isinstance(self.rate, int | float) or not 0 < self.rate <= 1:
            raise invalid("rate", f"{self.rate!r}, must be above 0 and at most 1; 0.1 means one request in ten")
        _check_integer("skip", self.skip, 0)
        if self.first is not None:
            _check_integer("first", self.first, 1)
        if self.seed is not None:
            _check_integer("seed", self.seed, -INTEGER_MAX)
        if len(self.positions) > POSITIONS_MAX:
            raise invalid("positions", f"{len(self.positions)} are listed, and the limit is {POSITIONS_MAX}")
        for position in self.positions:
            _check_integer("positions", position, 1)
        if self.positions and (self.first is not None or self.skip or self.rate < 1):
            raise invalid("positions", "cannot be combined with first, skip or rate")

    def _check_behaviour(self) -> None:
        """Raise InvalidArgument unless the real service may do what the rule asks for."""
        if not isinstance(self.applied, bool):
            raise invalid("applied", f"{self.applied!r}, must be true or false")
        behaviour = self.behaviour
        if behaviour.needs.endswith("standard queue") and self.resource.endswith(".fifo"):
            raise invalid("resource", f"{self.resource!r} is a FIFO queue, and only standard queues have this fault")
        operations = [TARGETS[self.protocol].operations[name] for form in self.behaviours for name in form.operations]
        if self.writes_only and not any(operation.is_write for operation in operations):
            raise invalid("writes_only", f"{behaviour.code or behaviour.mode} affects only reads; leave it out")
        if behaviour.is_lasting:
            for field in fields(self):
                if field.name in SELECTING_FIELDS and getattr(self, field.name) != field.default:
                    raise invalid(field.name, f"this {self.kind} fault affects all requests alike; leave it out")

    @property
    def behaviours(self) -> tuple[Behaviour, ...]:
        """What an endpoint fault does. They have the same mode and code, and differ in their operations."""
        return select_behaviours(self.kind, self.protocol, self.op, self.mode, self.code, self.applied)

    @property
    def behaviour(self) -> Behaviour:
        return self.behaviours[0]

    @property
    def is_counted(self) -> bool:
        """Whether the decision for a request depends on how many matching requests the cluster has had."""
        has_seeded_rate = self.seed is not None and self.rate < 1
        return self.first is not None or self.skip > 0 or bool(self.positions) or has_seeded_rate

    @property
    def clause(self) -> str:
        """What an endpoint fault does to a request. In a finding, it follows "when"."""
        behaviour = self.behaviour
        if behaviour.code and not behaviour.clause:
            return f"it {'takes effect and then ' if self.applied else ''}fails with {behaviour.code}"
        return behaviour.clause or self.kind.spec.clause

    @property
    def remedy(self) -> str:
        """One sentence on how programs usually survive this endpoint fault."""
        return self.behaviour.remedy or (Kind.LOSE_REPLY if self.applied else self.kind).spec.remedy

    @property
    def is_explored_by_default(self) -> bool:
        """Whether `chaos explore` tries this endpoint fault although `--faults` does not name it."""
        return self.kind.spec.explored_by_default and self.behaviour.explore == "default" and not self.is_illegal

    def delay_s(self) -> float:
        """Draw one delay: the amount, plus or minus the jitter."""
        return self.amount_s + random.uniform(-self.jitter_s, self.jitter_s)

    def affects_link(self, source: str, destination: str) -> bool:
        """Return whether this network fault applies to traffic from `source` to `destination`."""
        if self.direction is not Direction.IN and source in self.nodes and self._is_peer(destination):
            return True
        return self.direction is not Direction.OUT and destination in self.nodes and self._is_peer(source)

    def _is_peer(self, node: str) -> bool:
        return node in self.peers if self.peers else node not in self.nodes

    @property
    def target(self) -> str:
        """What the rule aims at, such as `n1`, `n1 -> n2` or `sqs SendMessage orders`."""
        nodes = ",".join(self.nodes)
        if self.kind in ENDPOINT_KINDS:
            location = f"on {nodes}" if nodes else ""
            return " ".join(filter(None, (self.protocol, self.op, self.resource, location)))
        if not self.peers and self.direction is Direction.BOTH:
            return nodes
        arrow = {Direction.IN: "<-", Direction.OUT: "->", Direction.BOTH: "<->"}[self.direction]
        return f"{nodes} {arrow} {','.join(self.peers) or 'all'}"

    @property
    def settings(self) -> str:
        """The rule's parameters as text, such as `by 80ms, jitter 20ms` or `first 2`. Defaults are left out."""
        amount_name = "skew" if self.kind is Kind.CLOCK else "by"
        is_set_by_text = {
            f"code {self.code}": bool(self.code),
            "applied": self.applied,
            f"mode {self.mode}": bool(self.mode),
            f"{amount_name} {format_seconds(self.amount_s)}": self.amount_s != 0,
            f"jitter {format_seconds(self.jitter_s)}": self.jitter_s != 0,
            f"limit {format_bytes(self.bytes_per_s)}/s": self.bytes_per_s != 0,
            f"{self.percent:g}% of packets": self.percent != 0,
            f"blocking for {format_seconds(self.blocking_s)}": self.blocking_s != 0,
            f"clock rate {self.clock_rate:g}": self.clock_rate != 1,
            f"rate {self.rate:g}": self.rate != 1,
            f"skip {self.skip}": self.skip != 0,
            f"first {self.first}": self.first is not None,
            f"seed {self.seed}": self.seed is not None,
            f"{len(self.positions)} chosen requests": bool(self.positions),
            "writes only": self.writes_only,
            "with clients": self.with_clients,
        }
        return ", ".join(text for text, is_set in is_set_by_text.items() if is_set)

    def __str__(self) -> str:
        return f"{self.kind} {self.target} ({self.settings})" if self.settings else f"{self.kind} {self.target}"

    def to_message(self) -> fault_pb2.FaultRule:
        return fault_pb2.FaultRule(**{field.name: getattr(self, field.name) for field in fields(self)})

    @classmethod
    def from_message(cls, message: fault_pb2.FaultRule) -> Rule:
        """Return the rule in a message. Raises InvalidArgument."""
        values = {field.name: getattr(message, field.name) for field in fields(cls)}
        values["first"] = message.first if message.HasField("first") else None
        values["seed"] = message.seed if message.HasField("seed") else None
        return cls(**values)


def _parse_choice[Choice: StrEnum](field: str, choices: type[Choice], value: str) -> Choice:
    """Convert `value` to a member of `choices`. Raises InvalidArgument for `field` if there is none."""
    try:
        return choices(value)
    except ValueError:
        raise invalid(field, f"{value!r} is unknown; choose from {', '.join(choices)}") from None


def _parse_names(field: str, names: tuple[str, ...]) -> tuple[str, ...]:
    """Return node names without duplicates."""
    if isinstance(names, str) or not all(isinstance(name, str) and name for name in names):
        raise invalid(field, f"{names!r} is not a list of node names")
    return tuple(dict.fromkeys(names))


def _check_integer(field: str, value: int, minimum: int) -> None:
    if type(value) is not int or not minimum <= value <= INTEGER_MAX:
        raise invalid(field, f"{value!r}, must be a whole number from {minimum} to {INTEGER_MAX}")
