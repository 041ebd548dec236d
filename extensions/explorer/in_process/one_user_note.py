"""The note about races between two users. It is in this package because pytest's process writes a suite's summary."""

from __future__ import annotations

from collections.abc import Collection

ROUTES_SHOWN_MAX = 3


def one_user_note(routes: Collection[str]) -> str:
    """Return the note for the routes that have met a copy of their request, but no request of another user."""
    names = ", ".join(sorted(routes)[:ROUTES_SHOWN_MAX])
    if len(routes) > ROUTES_SHOWN_MAX:
        names += f" and {len(routes) - ROUTES_SHOWN_MAX:,} more"
    return (
        f"only one user was tried in {names}; to find a race between two users, such as a lost vote, let both send "
        "the request in one test, and keep the fault `overlap` on"
    )
