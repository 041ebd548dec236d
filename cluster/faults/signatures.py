"""The static types of the methods that are generated from `Kind`. A test compares them with its parameters."""

from typing import Protocol, TypedDict, Unpack

from tenfold.cluster.faults.durations import Duration
from tenfold.cluster.faults.parameters import Direction, Nodes


class Lifetime(TypedDict, total=False):
    duration: Duration


class Link(Lifetime, total=False):
    peers: Nodes
    direction: Direction | str


class Requests(Lifetime, total=False):
    op: str
    resource: str
    rate: float
    skip: int
    first: int | None
    writes_only: bool
    seed: int | None
    nodes: Nodes


class PartitionMethod[Handle_co](Protocol):
    def __call__(self, *nodes: Nodes, with_clients: bool = ..., **options: Unpack[Link]) -> Handle_co: ...


class LatencyMethod[Handle_co](Protocol):
    def __call__(self, *nodes: Nodes, by: Duration, jitter: Duration = ..., **options: Unpack[Link]) -> Handle_co: ...


class BandwidthMethod[Handle_co](Protocol):
    def __call__(self, *nodes: Nodes, limit: int | str, **options: Unpack[Link]) -> Handle_co: ...


class LossMethod[Handle_co](Protocol):
    def __call__(self, *nodes: Nodes, percent: float, **options: Unpack[Link]) -> Handle_co: ...


class SlowDiskMethod[Handle_co](Protocol):
    def __call__(
        self, *nodes: Nodes, by: Duration, jitter: Duration = ..., **options: Unpack[Lifetime]
    ) -> Handle_co: ...


class DiskFullMethod[Handle_co](Protocol):
    def __call__(self, *nodes: Nodes, **options: Unpack[Lifetime]) -> Handle_co: ...


class ClockMethod[Handle_co](Protocol):
    def __call__(
        self, *nodes: Nodes, skew: Duration = ..., rate: float = ..., **options: Unpack[Lifetime]
    ) -> Handle_co: ...


class EndpointMethod[Handle_co](Protocol):
    def __call__(self, protocol: str, **options: Unpack[Requests]) -> Handle_co: ...


class ModeMethod[Handle_co](Protocol):
    def __call__(self, protocol: str, *, mode: str = ..., **options: Unpack[Requests]) -> Handle_co: ...


class ErrorMethod[Handle_co](Protocol):
    def __call__(
        self, protocol: str, *, code: str | int = ..., applied: bool = ..., **options: Unpack[Requests]
    ) -> Handle_co: ...


class SlowMethod[Handle_co](Protocol):
    def __call__(
        self, protocol: str, *, by: Duration, jitter: Duration = ..., **options: Unpack[Requests]
    ) -> Handle_co: ...


class StaleReadsMethod[Handle_co](Protocol):
    def __call__(self, protocol: str, *, by: Duration, mode: str = ..., **options: Unpack[Requests]) -> Handle_co: ...


class FaultMethods[Handle_co]:
    """Declares the method of each kind of fault. A subclass supplies them."""

    partition: PartitionMethod[Handle_co]
    latency: LatencyMethod[Handle_co]
    bandwidth: BandwidthMethod[Handle_co]
    loss: LossMethod[Handle_co]
    slow_disk: SlowDiskMethod[Handle_co]
    disk_full: DiskFullMethod[Handle_co]
    clock: ClockMethod[Handle_co]
    throttle: EndpointMethod[Handle_co]
    lose_reply: EndpointMethod[Handle_co]
    duplicate: EndpointMethod[Handle_co]
    hang: EndpointMethod[Handle_co]
    expire: EndpointMethod[Handle_co]
    lose_write: EndpointMethod[Handle_co]
    partial: ModeMethod[Handle_co]
    short_page: ModeMethod[Handle_co]
    cut_reply: ModeMethod[Handle_co]
    reorder: ModeMethod[Handle_co]
    error: ErrorMethod[Handle_co]
    slow: SlowMethod[Handle_co]
    stale_reads: StaleReadsMethod[Handle_co]
