"""Point this process's environment at the explorer's cluster."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pytest


@contextmanager
def variables_applied(variables: Mapping[str, str | None]) -> Iterator[None]:
    """Set each variable during the block, or remove it if its value is None."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            if value is None:
                patch.delitem(os.environ, name, raising=False)
            else:
                patch.setitem(os.environ, name, value)
        _forget_boto3_session()
        try:
            yield
        finally:
            _forget_boto3_session()


def _forget_boto3_session() -> None:
    """The session behind `boto3.client` keeps the credentials and the configuration that it has read first."""
    if boto3 := sys.modules.get("boto3"):
        vars(boto3)["DEFAULT_SESSION"] = None
