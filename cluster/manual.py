"""Finds the pages of the manual, which are installed with the package, for the messages that refer to them."""

from __future__ import annotations

from pathlib import Path


def manual_page(name: str) -> Path:
    """Return the path of a page such as `faults.md`. In a checkout as in a wheel, `docs` is beside this package."""
    return Path(__file__).resolve().parents[1] / "docs" / name
