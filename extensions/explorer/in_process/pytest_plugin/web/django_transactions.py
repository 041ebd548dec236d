"""Make Django's `TestCase` commit in the runs for which the explorer asks that. pytest-django's `db` uses it too.

A `TestCase` wraps its class and each test in transactions, and rolls them back. No other connection sees that data, so
a copy of a request in another thread would find empty tables. No commit happens either, so none can lose its reply.
The explorer restores the data after each run anyway, and so those transactions can be left out.

The ordinary run of a test always keeps them. It only notes whether leaving them out is safe, which it is if all the
test's databases are in the cluster. The data of any other would never be restored.
"""

from __future__ import annotations

from types import MappingProxyType
from typing import Any

from ..adapters.context import LOOPBACK_NAMES
from .http_run import Patches, WebContext


class _NoTransactions(dict[str, Any]):
    """Stands for the transactions that were left out, in the place where Django keeps them by alias."""


def _patch_test_case(module: Any, context: WebContext) -> None:
    test_case = module.TestCase
    enter_atomics = test_case._enter_atomics.__func__
    rollback_atomics = test_case._rollback_atomics.__func__
    fixture_teardown = test_case._fixture_teardown

    def enter_unless_committing(cls: Any) -> dict[str, Any]:
        run = context.run
        if run is not None and run.commits and _uses_only_cluster(cls, module.connections, context):
            return _NoTransactions()
        atomics: dict[str, Any] = enter_atomics(cls)
        if run is not None:
            run.can_commit = _uses_only_cluster(cls, module.connections, context)
        return atomics

    def roll_back_if_entered(cls: Any, atomics: dict[str, Any]) -> None:
        if not isinstance(atomics, _NoTransactions):
            rollback_atomics(cls, atomics)

    def tear_down(test: Any) -> None:
        if isinstance(getattr(test, "atomics", None), _NoTransactions):
            module.connections.close_all()  # The restore would close them without Django noticing.
        else:
            fixture_teardown(test)

    test_case._enter_atomics = classmethod(enter_unless_committing)
    test_case._rollback_atomics = classmethod(roll_back_if_entered)
    test_case._fixture_teardown = tear_down


def _uses_only_cluster(test_class: Any, connections: Any, context: WebContext) -> bool:
    """Ask each connection where it leads. The settings do not say, since the environment and adapters redirect it."""
    for alias in test_class._databases_names():
        connection = connections[alias]
        if connection.vendor != "postgresql":
            return False
        connection.ensure_connection()
        server = getattr(connection.connection, "info", None)
        if server is None or server.host not in LOOPBACK_NAMES or server.port != context.postgres_port:
            return False
    return True


PATCHES: Patches = MappingProxyType({"django.test.testcases": _patch_test_case})
