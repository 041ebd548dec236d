"""An entry of `dependencies` in an experiment file. docs/guides/explore.md describes the fields."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import SplitResult, urlsplit

from tenfold.cluster.faults.kinds import Kind

CATALOGUE = "edge"
"""The protocol whose operations and faults a dependency has, which are those of HTTP."""
TCP_OPERATION = "SEND"
TCP_METHOD = "POST"
"""What rules see in place of `TCP_OPERATION`: a write that may not be safe to repeat."""
TCP_KINDS = (Kind.LOSE_REPLY, Kind.CUT_REPLY, Kind.HANG, Kind.SLOW)


@dataclass(frozen=True)
class Stub:
    """The reply to every request."""

    status: int = 200
    body: str = "{}"
    headers: Mapping[str, str] = field(default_factory=dict)
    idempotency_header: str = "Idempotency-Key"


@dataclass(frozen=True)
class Dependency:
    """It has either an `upstream` or a `stub`."""

    variable: str
    upstream: str = ""
    stub: Stub | None = None
    allow_remote: bool = False

    @property
    def url(self) -> SplitResult:
        return urlsplit(self.upstream if "://" in self.upstream else f"//{self.upstream}")

    @property
    def is_http(self) -> bool:
        return self.stub is not None or self.url.scheme in ("http", "https")

    def value_for(self, address: str) -> str:
        """Return the variable's value, which is the upstream with the proxy's address in place of its own."""
        login, at_sign, _ = self.url.netloc.rpartition("@")
        scheme = "http" if self.is_http else self.url.scheme
        return self.url._replace(scheme=scheme, netloc=f"{login}{at_sign}{address}").geturl().removeprefix("//")
