"""The user for whom one of the cluster's own clients is working, where a bucket's policy must know that."""

from contextvars import ContextVar

ON_BEHALF_OF: ContextVar[str] = ContextVar("on_behalf_of", default="")
"""The caller of the typed gRPC method that is running, the owner for a listing of the dashboard, and otherwise ""."""
