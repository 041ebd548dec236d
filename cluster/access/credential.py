"""A named credential, and the one place that decides what it may do.

Code that serves a request holds a `Credential | None`. None stands for the cluster's owner or a node, which may do
everything, so their requests need no check beyond the test for None.

Each protocol finds the names in a request, and turns PermissionDenied into its own error:

    protocol           where it finds the names                                    error
    native             in the body of each sub-request                             PermissionDenied
    typed gRPC         in a table of methods                                       PERMISSION_DENIED
    S3                 in the URL; handlers add copy sources and deleted keys      AccessDenied
    SQS, SNS           in the parameters                                           AccessDenied, AuthorizationError
    DynamoDB, Kinesis  in the parameters                                           AccessDeniedException
    Cloud Storage      in the call's bucket, object and sources                    403 forbidden
    Redis              by the key finders that also route a command                NOPERM
    Kafka              in the decoded request                                      TOPIC_AUTHORIZATION_FAILED and others
    Elasticsearch      wherever a pattern, an alias or a cursor is resolved        403 security_exception
    Memcached          in the parsed request                                       CLIENT_ERROR
    Bolt               the transaction's graph, or the one that it drops           Neo.ClientError.Security.Forbidden
    MongoDB            in each command's handler, also for joins and views         Unauthorized
    ZooKeeper          in each path of a request                                   NoAuth
    Cassandra          in the parsed statements, at each execution                 Unauthorized
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from tenfold.cluster.access.grants import CASELESS_SERVICES, CLUSTER_ADMIN, Grant, Right
from tenfold.cluster.errors import Code, TenfoldError

Name = str | bytes
"""The name of a key, queue, topic or other resource. As a prefix, the empty name stands for the whole service."""
QUOTED_NAME_MAX = 200
"""How many characters of a name an error message repeats."""


class Credential:
    """One version of a credential. Rotating its secret revokes this object, and the node creates another.

    `session_key` is known only to the nodes; see node/access/sessions.py.
    """

    def __init__(self, name: str, secret: str, grants: Iterable[Grant], session_key: bytes = b"") -> None:
        self.name = name
        self.secret = secret
        self.session_key = session_key
        self.grants = tuple(grants)
        self.is_revoked = False
        self._listeners: dict[object, Callable[[], object]] = {}

    def __repr__(self) -> str:
        return f"Credential({self.name!r})"

    # -- decisions -----------------------------------------------------------------------------------------------------

    @property
    def is_admin(self) -> bool:
        """Whether it may do everything that the cluster's owner may."""
        return CLUSTER_ADMIN in self.grants

    def prefixes(self, right: Right, service: str) -> tuple[str, ...]:
        """Return the prefixes on which it has `right`."""
        prefixes = (grant.prefix for grant in self.grants if grant.applies_to(right, service))
        return tuple(map(str.lower, prefixes) if service in CASELESS_SERVICES else prefixes)

    def allows(self, right: Right, service: str, name: Name = "") -> bool:
        """Return whether it has `right` on `name`, and therefore on every name that starts with `name`."""
        return _as_text(name).startswith(self.prefixes(right, service))

    def require(self, right: Right, service: str, name: Name = "") -> None:
        """Raise PermissionDenied unless `allows` is true."""
        if not self.allows(right, service, name):
            quoted = _as_text(name)[:QUOTED_NAME_MAX]
            raise self.refusal(
                f"{right.label} on {service} {quoted!r}" if name else f"{right.label} on all of {service}"
            )

    def require_some(self, right: Right, service: str, below: str = "") -> None:
        """Raise PermissionDenied unless it has `right` on at least one name that starts with `below`."""
        if not any(prefix.startswith(below) or below.startswith(prefix) for prefix in self.prefixes(right, service)):
            raise self.refusal(f"{right.label} on {service} {below!r}" if below else f"{right.label} on {service}")

    def require_admin(self, operation: str) -> None:
        """Raise PermissionDenied, naming `operation`, unless it administers the cluster."""
        if not self.is_admin:
            raise self.refusal(f"{CLUSTER_ADMIN}, which {operation[:QUOTED_NAME_MAX]} needs")

    def refusal(self, missing_right: str) -> TenfoldError:
        """Return the PermissionDenied error for a right that it lacks."""
        if self.is_revoked:
            return TenfoldError(Code.PERMISSION_DENIED, f"the credential {self.name!r} is no longer valid")
        return TenfoldError(Code.PERMISSION_DENIED, f"the credential {self.name!r} lacks the right {missing_right}")

    # -- revocation ----------------------------------------------------------------------------------------------------

    def revoke(self) -> None:
        """Take all rights away, and call the listeners."""
        self.is_revoked = True
        self.grants = ()
        while self._listeners:
            _, listener = self._listeners.popitem()
            listener()

    def add_listener(self, listener: Callable[[], object]) -> Callable[[], object]:
        """Have `listener` called when the credential is revoked. Return the function that removes it again.

        It is never called if the credential is revoked already, so check `is_revoked` or a right first.
        """
        handle = object()
        self._listeners[handle] = listener
        return lambda: self._listeners.pop(handle, None)

    @contextmanager
    def on_revoked(self, listener: Callable[[], object]) -> Iterator[None]:
        """Call `listener` if the credential is revoked within the block. Use it to end a stream or a connection.

        It is never called if the credential is revoked already, so check `is_revoked` or a right first.
        """
        remove = self.add_listener(listener)
        try:
            yield
        finally:
            remove()


def _as_text(name: Name) -> str:
    return name if isinstance(name, str) else name.decode(errors="surrogateescape")
