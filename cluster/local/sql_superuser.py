"""Decides whether the default role of a local cluster's Postgres is a superuser.

Fixtures and migrations expect one, so a temporary cluster has it by default, and a lasting cluster on request.

A superuser can run programs as the server's user. Such a cluster therefore refuses the SQL connections of the host's
other users. The choice is fixed at creation, because neither change would be safe. A superuser may have left privileged
roles and functions behind, and other users may have left triggers that a superuser would run.
"""

from __future__ import annotations

import os

import msgspec

from tenfold.cluster.errors import invalid
from tenfold.cluster.protocols import ProtocolSettings

VARIABLE = "TENFOLD_SQL_SUPERUSER"
"""Replaces the default for new clusters, including those that pytest and experiments start."""


def choose_sql_superuser(
    stored: ProtocolSettings | None, requested: bool | None, *, is_temporary: bool
) -> bool | msgspec.UnsetType:
    """Return the value of `ProtocolSettings.sql_superuser` for a start. `stored` is None for a new cluster.

    Raises InvalidArgument if `requested` differs from the stored choice, or if the variable is invalid.
    """
    if stored is None:
        return (_read_default(is_temporary) if requested is None else requested) or msgspec.UNSET
    if requested not in (None, stored.has_sql_superuser):
        raise invalid(
            "sql_superuser",
            "is fixed when a cluster is created; move the data to a new one with `tenfold sql dump` and `load`",
        )
    return stored.sql_superuser


def _read_default(is_temporary: bool) -> bool:
    text = os.environ.get(VARIABLE, "")
    if text not in ("", "0", "1"):
        raise invalid(VARIABLE, f"{text!r} must be 0 or 1")
    return text == "1" if text else is_temporary
