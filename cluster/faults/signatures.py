"""The static types of the methods that are generated from `Kind`. A test compares them with its parameters."""

from typing import Generic, Protocol, TypedDict, TypeVar, Unpack

from tenfold.cluster.faults.durations import Duration
from tenfold.cluster.faults.parameters import Direction, Nodes

Handle_co = TypeVar("Handle_co", covariant=True)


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


class PartitionMethod(Protocol[Handle_co]):
    def __call__(self, *nodes: Nodes, with_clients: bool = ..., **options: Unpack[Link]) -> Handle_co: ...


class LatencyMethod(Protocol[Handle_co]):
    def __call__(self, *nodes: Nodes, by: Duration, jitter: Duration = ..., **options: Unpack[Link]) -> Handle_co: ...


class SlowDiskMethod(Protocol[Handle_co]):
    def __call__(
        self, *nodes: Nodes, by: Duration, jitter: Duration = ..., **options: Unpack[Lifetime]
    ) -> Handle_co: ...


class DiskFullMethod(Protocol[Handle_co]):
    def __call__(self, *nodes: Nodes, **options: Unpack[Lifetime]) -> Handle_co: ...


class ClockMethod(Protocol[Handle_co]):
    def __call__(
        self, *nodes: Nodes, skew: Duration = ..., rate: float = ..., **options: Unpack[Lifetime]
    ) -> Handle_co: ...


class EndpointMethod(Protocol[Handle_co]):
    def __call__(self, protocol: str, **options: Unpack[Requests]) -> Handle_co: ...


class ModeMethod(Protocol[Handle_co]):
    def __call__(self, protocol: str, *, mode: str = ..., **options: Unpack[Requests]) -> Handle_co: ...


class ErrorMethod(Protocol[Handle_co]):
    def __call__(
        self, protocol: str, *, code: str | int = ..., applied: bool = ..., **options: Unpack[Requests]
    ) -> Handle_co: ...


class SlowMethod(Protocol[Handle_co]):
    def __call__(
        self, protocol: str, *, by: Duration, jitter: Duration = ..., **options: Unpack[Requests]
    ) -> Handle_co: ...


class StaleReadsMethod(Protocol[Handle_co]):
    def __call__(self, protocol: str, *, by: Duration, mode: str = ..., **options: Unpack[Requests]) -> Handle_co: ...


class FaultMethods(Generic[Handle_co]):
    """Declares the method of each kind of fault. A subclass supplies them."""

    partition: PartitionMethod[Handle_co]
    latency: LatencyMethod[Handle_co]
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
