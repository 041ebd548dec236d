"""Point this process's environment at the explorer's cluster.

The explorer computes the changes: it sets variables such as REDIS_URL, and removes those that could lead a client to a
real service, such as AWS_PROFILE. They apply to the whole session, or with the marker alone to each marked test.
"""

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
    """Drop the session behind `boto3.client`, which keeps the credentials and the configuration that it read first."""
    if boto3 := sys.modules.get("boto3"):
        vars(boto3)["DEFAULT_SESSION"] = None
