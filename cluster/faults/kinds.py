"""The declaration of each kind of fault.

The command line, experiment files, the Python API, the dashboard, reports and the reference all derive from it.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Self

from tenfold.cluster.faults import parameters
from tenfold.cluster.faults.parameters import Direction, Parameter

__all__ = ["ENDPOINT_KINDS", "INFRASTRUCTURE_KINDS", "NETWORK_KINDS", "Direction", "FaultSpec", "Kind"]


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultSpec:
    """What users see of a kind of fault."""

    title: str
    summary: str
    """The help of its command and its method, in the imperative. The first paragraph stands on its own."""
    meaning: str
    """What happened, for the reader of a report."""
    parameters: tuple[Parameter, ...] = ()
    """Its settings, apart from those that all faults or all endpoint faults have."""
    at_endpoint: bool = True
    """Whether it affects single requests, and not a node. Only such a fault has the remaining fields."""
    clause: str = ""
    """What happens to a request. In a finding, it follows "when"."""
    remedy: str = ""
    explored_by_default: bool = True
    """If false, `chaos explore` tries it only when `--faults` names it."""
    fails_request: bool = False
    """Whether it uses up one of the client's attempts."""

    @property
    def all_parameters(self) -> tuple[Parameter, ...]:
        selection = (*parameters.REQUEST_FILTER, *parameters.REQUEST_CHOICE, parameters.SEED, parameters.AT_NODES)
        return (*self.parameters, *(selection if self.at_endpoint else ()), parameters.DURATION)


class Kind(StrEnum):
    """What a rule does. The value is the fault's name, and `spec` is its declaration."""

    spec: FaultSpec

    def __new__(cls, name: str, *declaration: FaultSpec) -> Self:
        kind = str.__new__(cls, name)
        kind._value_ = name
        (kind.spec,) = declaration
        return kind

    @property
    def method_name(self) -> str:
        """The method of `Faults` that injects it."""
        return self.replace("-", "_")

    # fmt: off
    PARTITION = "partition", FaultSpec(
        title="Network partition",
        summary="Cut the network between nodes.\n\n"
        "The named nodes still reach each other, and by default clients still reach every node.",
        meaning="The node could not exchange messages with other nodes, while clients could still reach it.",
        parameters=(parameters.peers("--from", "Cut only from"), parameters.DIRECTION, parameters.WITH_CLIENTS),
        at_endpoint=False,
    )
    LATENCY = "latency", FaultSpec(
        title="Slow network",
        summary="Delay the messages between nodes.\n\n"
        "The delay applies in each direction, so a round trip is delayed twice. Messages stay in order.",
        meaning="Messages between this node and the others were delayed.",
        parameters=(
            parameters.delay("80ms"),
            parameters.JITTER,
            parameters.peers("--to", "Delay only towards"),
            parameters.DIRECTION,
        ),
        at_endpoint=False,
    )
    BANDWIDTH = "bandwidth", FaultSpec(
        title="Limited bandwidth",
        summary="Limit the bandwidth between nodes.\n\n"
        "The limit applies to the link to each peer, in each direction. Connections share it equally.",
        meaning="The links between this node and the others had little bandwidth, so messages queued.",
        parameters=(parameters.LIMIT, parameters.peers("--to", "Limit only the links to"), parameters.DIRECTION),
        at_endpoint=False,
    )
    LOSS = "loss", FaultSpec(
        title="Packet loss",
        summary="Lose packets between nodes.\n\n"
        "As on TCP, a lost packet stalls its connection until it is sent again: for a round trip if later packets "
        "reveal the loss, and otherwise for 200 ms or more.",
        meaning="Packets between this node and the others were lost, and connections stalled until they were resent.",
        parameters=(parameters.PERCENT, parameters.peers("--to", "Affect only the links to"), parameters.DIRECTION),
        at_endpoint=False,
    )
    SLOW_DISK = "slow-disk", FaultSpec(
        title="Slow disk",
        summary="Make every fsync of nodes take longer.",
        meaning="Every write to the node's log took longer to become durable.",
        parameters=(parameters.delay("50ms"), parameters.JITTER),
        at_endpoint=False,
    )
    DISK_FULL = "disk-full", FaultSpec(
        title="Full disk",
        summary="Make the writes of nodes fail as on a full disk.\n\n"
        "The nodes keep running, and catch up when the fault ends.",
        meaning="The node's disk had no free space, so it could not accept writes.",
        at_endpoint=False,
    )
    CLOCK = "clock", FaultSpec(
        title="Clock skew",
        summary="Skew the clocks of nodes, or make them drift.",
        meaning="The node's clock showed the wrong time.",
        parameters=(parameters.SKEW, parameters.CLOCK_RATE),
        at_endpoint=False,
    )
    THROTTLE = "throttle", FaultSpec(
        title="Throttling",
        summary="Answer requests with the protocol's own throttling error.",
        meaning="The request was rejected with the service's throttling error and had no effect. It must be retried.",
        clause="it is throttled",
        remedy="Retry with backoff, and do not treat the request as done until it has succeeded.",
        fails_request=True,
    )
    ERROR = "error", FaultSpec(
        title="Server errors",
        summary="Answer requests with the protocol's own retriable server error, or another documented error.",
        meaning="The request failed with one of the service's errors. If the fault says `applied`, it took effect "
        "all the same.",
        parameters=(parameters.CODE, parameters.APPLIED),
        clause="it fails with a server error",
        remedy="Retry the request or report the failure, and make the steps before it safe to repeat.",
        fails_request=True,
    )
    SLOW = "slow", FaultSpec(
        title="Slow requests",
        summary="Delay requests.",
        meaning="The request was delayed. Meanwhile, other requests may have overtaken it, or a lease or timeout "
        "expired.",
        parameters=(parameters.delay("500ms"), parameters.JITTER),
        clause="it is delayed",
        remedy="Do not rely on timing: guard the write with a condition, a version or a fencing token.",
        explored_by_default=False,
    )
    LOSE_REPLY = "lose-reply", FaultSpec(
        title="Lost replies",
        summary="Execute requests, then drop the connection instead of replying.\n\n"
        "This finds retries that are not idempotent.",
        meaning="The request took effect, but the client got a closed connection or a timeout. A client that retries "
        "applies it twice, unless the request is idempotent.",
        clause="its reply is lost",
        remedy="Make the write idempotent, with an idempotency key or a condition that recognises its first attempt.",
        fails_request=True,
    )
    DUPLICATE = "duplicate", FaultSpec(
        title="Duplicates",
        summary="Deliver messages again where the protocol promises at-least-once delivery.",
        meaning="A message was delivered again, as at-least-once delivery allows. Handling it twice must be harmless.",
        clause="its message is delivered twice",
        remedy="Record each message's id in the same write as its effect, and skip an id that is already recorded.",
    )
    STALE_READS = "stale-reads", FaultSpec(
        title="Stale reads",
        summary="Make eventually consistent reads lag behind writes.",
        meaning="An eventually consistent read returned older data. Only a consistent read sees the latest write.",
        parameters=(parameters.delay("1s"), parameters.mode("lag or expired-items")),
        clause="it reads stale data",
        remedy="Use a consistent read, or make the write that depends on it conditional.",
    )
    PARTIAL = "partial", FaultSpec(
        title="Partial batches",
        summary="Fail some entries of a batch inside a successful reply.",
        meaning="The request succeeded, but its reply listed entries that had failed. SDKs do not retry those.",
        parameters=(parameters.mode("some, single or shards"),),
        clause="some of its entries fail",
        remedy="Look for failed entries in the reply, and send those again.",
    )
    SHORT_PAGE = "short-page", FaultSpec(
        title="Short pages",
        summary="Return a short or empty page although more results follow.",
        meaning="A listing or a poll returned less than there was. A short page does not mean that it is the last.",
        parameters=(parameters.mode("short, empty or repeat"),),
        clause="it returns a short page",
        remedy="Follow the continuation token until there is none, however few results a page has.",
    )
    CUT_REPLY = "cut-reply", FaultSpec(
        title="Cut replies",
        summary="Execute requests, then break the connection in the middle of the reply.",
        meaning="The connection broke within the reply. SDKs do not retry a body that the program reads as a stream.",
        parameters=(parameters.mode("reset or close"),),
        clause="its reply breaks off",
        remedy="Retry the reading of the body together with the request, and check its length.",
        fails_request=True,
    )
    HANG = "hang", FaultSpec(
        title="Hung connections",
        summary="Leave a request's connection open, and never answer on it again.\n\n"
        "The request is not executed. The connection stays silent after the fault has ended.",
        meaning="The connection stayed open and never answered again, as when a host vanishes.",
        clause="its connection hangs",
        remedy="Set a timeout for every request, and retry on a new connection.",
        explored_by_default=False,
        fails_request=True,
    )
    REORDER = "reorder", FaultSpec(
        title="Reordering",
        summary="Change the order of messages, results or writes where the service promises none.",
        meaning="Messages, results or writes came in another order than they were sent in, which the service allows.",
        parameters=(parameters.mode("entries, after-retry or after-next"),),
        clause="its results come in another order",
        remedy="Do not rely on an order that the service does not promise.",
    )
    EXPIRE = "expire", FaultSpec(
        title="Early expiry",
        summary="End the receipt, cursor, iterator, cache key or group membership that a request uses.",
        meaning="Something that the client held had expired, as it does after a stall or under memory pressure.",
        clause="what it uses has expired",
        remedy="Handle the expiry: start again from the last position that was saved.",
    )
    LOSE_WRITE = "lose-write", FaultSpec(
        title="Lost writes",
        summary="Acknowledge writes and then forget them, as a failover with asynchronous replication does.",
        meaning="The write was acknowledged, and a failover then lost it because no replica had received it.",
        clause="a failover loses it",
        remedy="Keep what must not be lost in a store that replicates synchronously, or guard it with a fencing token.",
        explored_by_default=False,
    )
    # fmt: on


ENDPOINT_KINDS = frozenset(kind for kind in Kind if kind.spec.at_endpoint)
"""The kinds that affect single requests of one protocol."""
INFRASTRUCTURE_KINDS = frozenset(Kind) - ENDPOINT_KINDS
"""The kinds that affect a node's network, disk or clock."""
NETWORK_KINDS = tuple(kind for kind in Kind if parameters.DIRECTION in kind.spec.parameters)
"""The kinds that affect the links between nodes."""
