"""End the broken transactions that libraries keep for the whole process, and that no fixture would end.

A fault can leave a scoped session of SQLAlchemy, or Zope's transaction manager, refusing all work until it is rolled
back. An application does that when its request ends. A suite that expects no failure may never do it, so every later
run would fail, whichever fixtures are set up again.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

ZOPE_FAILED_STATUS = "Commit failed"


def end_broken_transactions() -> None:
    """Sound transactions stay, since they may have the data of a shared fixture."""
    with suppress(Exception):  # The module may be another of that name, or the rollback may fail too.
        if (zope := sys.modules.get("transaction")) and zope.manager.manager._txn.status == ZOPE_FAILED_STATUS:
            zope.abort()
    sessions = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", {})
    for session in list(sessions.values()):
        with suppress(Exception):
            if _is_broken(session):
                session.rollback()


def _is_broken(session: Any) -> bool:
    transaction = session.get_transaction()
    if transaction is None:
        return False
    return not session.is_active or any(connection.invalidated for connection, *_ in transaction._connections.values())
